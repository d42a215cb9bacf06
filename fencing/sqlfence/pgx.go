package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"reflect"
	"strings"
)

// PgxQuerier is what pgx's pools and transactions have in common. The type parameters stand for pgx's types, and are inferred.
type PgxQuerier[Tag any, Row interface{ Scan(dest ...any) error }] interface {
	Exec(ctx context.Context, sql string, args ...any) (Tag, error)
	QueryRow(ctx context.Context, sql string, args ...any) Row
}

// PgxTx is a pgx.Tx, version 5.7 or newer.
type PgxTx[Tag any, Row interface{ Scan(dest ...any) error }] interface {
	PgxQuerier[Tag, Row]
	Commit(ctx context.Context) error
	Rollback(ctx context.Context) error
}

// PgxPool is a *pgxpool.Pool, version 5.7 or newer, or a type that embeds one.
//
// Close is never called. It excludes single connections, which may already be in a transaction, and cannot raise
// the fence again once they are broken.
type PgxPool[Tx, Options, Tag any, Row interface{ Scan(dest ...any) error }] interface {
	PgxQuerier[Tag, Row]
	BeginTx(ctx context.Context, options Options) (Tx, error)
	Close()
}

// DoPgx is [Fence.Do] for a pgx pool, with the same rules and errors:
//
//	err := sqlfence.DoPgx(ctx, fence, pool, "accounts/42", func(tx pgx.Tx) error {
//		… read and write through tx …
//	})
//
// Unlike database/sql, pgx does not roll back in the background. If ctx ends, the transaction stays open until
// fn returns or the next holder evicts it, but it is not committed.
//
// A pgx.Tx is not safe for concurrent use, so fn must wait for any goroutine to which it hands tx.
func DoPgx[Tx PgxTx[Tag, Row], Options, Tag any, Row interface{ Scan(dest ...any) error }](
	ctx context.Context, f *Fence, db PgxPool[Tx, Options, Tag, Row], guard string, fn func(tx Tx) error,
) error {
	return DoAllPgx(ctx, f, db, []string{guard}, fn)
}

// DoAllPgx is like [DoPgx] with several guards at once; see [Fence.DoAll].
func DoAllPgx[Tx PgxTx[Tag, Row], Options, Tag any, Row interface{ Scan(dest ...any) error }](
	ctx context.Context, f *Fence, db PgxPool[Tx, Options, Tag, Row], guards []string, fn func(tx Tx) error,
) error {
	p := pgxPool[Tx, Options, Tag, Row]{pgxAdapter[Tag, Row]{db}, db}
	return f.do(ctx, p, guards, func(tx driverTx) error { return fn(tx.(pgxTx[Tag, Row]).tx.(Tx)) })
}

// AdvancePgx is [Fence.Advance] for a pgx transaction that other code has begun. If you can, use [DoPgx], which also
// tells you whether a failed commit may have been applied. AdvancePgx refuses a nested transaction
// with [ErrNoTransaction], because that is only a savepoint, whose Commit commits nothing.
func AdvancePgx[Tag any, Row interface{ Scan(dest ...any) error }](
	ctx context.Context, f *Fence, tx PgxTx[Tag, Row], guards ...string,
) error {
	if isSavepoint(reflect.ValueOf(tx)) {
		return fmt.Errorf("a nested pgx.Tx is a savepoint, %w", ErrNoTransaction)
	}

	own := newPgxTx(ctx, tx)
	err := f.advanceOwn(ctx, own, guards)
	if err != nil {
		_ = own.Rollback()
	}
	return err
}

// pgxSavepoint is the type name of a nested pgx.Tx. This package imports no driver, so it compares names; a test checks this against pgx.
const pgxSavepoint = "*pgx.dbSimulatedNestedTx"

// isSavepoint reports whether tx is a nested pgx.Tx, or embeds one, as a wrapper for tracing does.
func isSavepoint(tx reflect.Value) bool {
	switch tx.Kind() {
	case reflect.Pointer, reflect.Interface:
		return tx.Type().String() == pgxSavepoint || isSavepoint(tx.Elem())
	case reflect.Struct:
		for field, value := range tx.Fields() {
			if field.Anonymous && isSavepoint(value) {
				return true
			}
		}
	}
	return false
}

// pgxPool implements pool for pgx.
type pgxPool[Tx PgxTx[Tag, Row], Options, Tag any, Row scanner] struct {
	querier
	db PgxPool[Tx, Options, Tag, Row]
}

func (p pgxPool[Tx, Options, Tag, Row]) open(ctx context.Context, cfg Config) (*transaction, error) {
	var defaults Options
	tx, err := p.db.BeginTx(ctx, defaults)
	if err != nil {
		return nil, err
	}

	t := &transaction{driverTx: newPgxTx[Tag, Row](ctx, tx), dialect: PostgreSQL}
	if err := setIsolation(ctx, t, cfg.Isolation); err != nil {
		t.close()
		return nil, err
	}
	return t, nil
}

// setIsolation sets the level with a statement, because this package cannot name the fields of pgx's options.
func setIsolation(ctx context.Context, tx querier, level sql.IsolationLevel) error {
	switch level {
	case sql.LevelDefault:
		return nil
	case sql.LevelSnapshot: // PostgreSQL has another name for it
		level = sql.LevelRepeatableRead
	}
	return tx.exec(ctx, "SET TRANSACTION ISOLATION LEVEL "+level.String())
}

// pgxTx implements driverTx for pgx. Like a *sql.Tx, it keeps its context.
type pgxTx[Tag any, Row scanner] struct {
	querier
	tx  PgxTx[Tag, Row]
	ctx context.Context
}

func newPgxTx[Tag any, Row scanner](ctx context.Context, tx PgxTx[Tag, Row]) pgxTx[Tag, Row] {
	return pgxTx[Tag, Row]{querier: pgxAdapter[Tag, Row]{tx}, tx: tx, ctx: ctx}
}

func (t pgxTx[Tag, Row]) Commit() error { return t.tx.Commit(t.ctx) }

// Rollback works even after the context has ended. If it fails, pgx closes the connection.
func (t pgxTx[Tag, Row]) Rollback() error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), cleanupTimeout)
	defer cancel()
	return t.tx.Rollback(ctx)
}

// pgxAdapter implements querier for pgx.
type pgxAdapter[Tag any, Row scanner] struct{ PgxQuerier[Tag, Row] }

// pgxTxClosed is the text of pgx.ErrTxClosed, which pgx returns only after a call to Commit or Rollback.
const pgxTxClosed = "tx is closed"

func (a pgxAdapter[Tag, Row]) exec(ctx context.Context, statement string, args ...any) error {
	_, err := a.Exec(ctx, statement, args...)
	if err != nil && strings.HasSuffix(err.Error(), pgxTxClosed) {
		return errEndedEarly
	}
	return err
}

func (a pgxAdapter[Tag, Row]) queryRow(ctx context.Context, query string, args ...any) scanner {
	return a.QueryRow(ctx, query, args...)
}
