package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
)

// Fence gives access to the fences in one table. It is safe for concurrent use and holds
// no connection.
type Fence struct {
	config   Config
	sql      statements
	turns    turns
	patience int // seconds; see defaultPatience
}

// DB is a *sql.DB, a *sql.Conn, or a type that embeds one.
type DB interface {
	BeginTx(ctx context.Context, opts *sql.TxOptions) (*sql.Tx, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// New returns a Fence without connecting to the database; see [Fence.CreateTable].
func New(cfg Config) (*Fence, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("sqlfence: %w", err)
	}
	return &Fence{config: cfg, sql: statementsOf(cfg.Dialect, cfg.Table, defaultPatience), patience: defaultPatience}, nil
}

// Statements returns the SQL of this fence, with the table's name filled in.
func (f *Fence) Statements() Statements { return f.sql.Statements }

// CreateTable creates the table if it does not exist. Any number of processes may call it
// at once. The table's rows are the fences. They are never removed, because a guard
// without a row admits any token. A guard is at most 255 bytes.
//
// If the table exists but cannot keep fences, because it loses digits of tokens or its
// engine does not roll back, the error is [errors.ErrUnsupported].
func (f *Fence) CreateTable(ctx context.Context, db DB) error {
	err := f.inTurn(ctx, db, func(tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, f.sql.Schema); err != nil {
			return err
		}
		return f.mustKeep(ctx, tx)
	})
	if err != nil {
		return fmt.Errorf("create table %s: %w", f.config.Table, err)
	}
	return nil
}

// inTurn changes the schema in a transaction, one change at a time.
func (f *Fence) inTurn(ctx context.Context, db DB, change func(tx *sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // does nothing after a commit
	if f.sql.turn != "" {
		if _, err := tx.ExecContext(ctx, f.sql.turn); err != nil {
			return err
		}
	}
	if err := change(tx); err != nil {
		return err
	}
	return tx.Commit()
}

// Highest returns the highest token that the guard's fence has admitted, or 0 if there is
// none. The answer may be outdated by the time it arrives.
func (f *Fence) Highest(ctx context.Context, db DB, guard string) (fencing.Token, error) {
	return highest(ctx, db, f.sql.glance, guard)
}

// Repair lowers a fence that was raised by a token that was never issued, which can
// happen if Verify is not set. It changes the fence from wrong to right, the token of the
// lock's current holder. If the fence is not at wrong, Repair returns an error and
// changes nothing. Never lower a fence that was raised legitimately: it would admit older
// holders again.
func (f *Fence) Repair(ctx context.Context, db DB, guard string, wrong, right fencing.Token) error {
	if !right.Valid() || right >= wrong {
		return fmt.Errorf("repair the fence of %q: %w: a token between 0 and %v is wanted, not %v", guard, fencing.ErrMalformed, wrong, right)
	}
	return f.inTurn(ctx, db, func(tx *sql.Tx) error {
		result, err := tx.ExecContext(ctx, f.sql.repair, int64(right), guard, int64(wrong))
		if err != nil {
			return fmt.Errorf("repair the fence of %q: %w", guard, err)
		}
		if n, err := result.RowsAffected(); err != nil || n != 1 {
			return fmt.Errorf("repair the fence of %q: it does not stand at %v (%w)", guard, wrong, errors.Join(err, sql.ErrNoRows))
		}
		return nil
	})
}

// queryer is a database or a transaction.
type queryer interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// highest reads a fence; it returns 0 if there is none.
func highest(ctx context.Context, db queryer, query, guard string) (fencing.Token, error) {
	var token int64
	err := db.QueryRowContext(ctx, query, guard).Scan(&token)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return 0, fmt.Errorf("read the fence of %q: %w", guard, err)
	}
	return fencing.Token(token), nil
}
