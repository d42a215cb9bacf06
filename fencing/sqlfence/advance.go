package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
)

// Querier is a *sql.Tx, or a library's wrapper around one, such as GORM's tx.Statement.ConnPool.
type Querier interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// ErrNoTransaction means that [Fence.Advance] was given a pool or a connection instead of a
// transaction, so the fence would be held for only one statement.
var ErrNoTransaction = errors.New("not a transaction: begin one, and pass the fence first in it")

// Advance passes the fences of guards in your own transaction, using their sequencers in ctx. Call
// it first: anything read before it may be out of date. Until the transaction ends, no other
// transaction gets past these fences. Name all guards in one call, in any order, so that two
// transactions cannot deadlock at the fences.
//
// End the transaction inside the function that runs under the lock. A transaction that stays open cannot
// overwrite a newer holder's data, but the next holder may evict it after that function has reported success.
//
// Begin it on the pool, not on a *sql.Conn that you keep: see [DB] for the reason. Advance cannot tell the difference.
//
// If Advance returns an error, it has rolled the transaction back. The errors are those of
// [Fence.Do], [ErrNoTransaction] if tx has no method Rollback, and [ErrRestart]: in
// PostgreSQL and MariaDB above READ COMMITTED if another transaction has passed since the
// snapshot began, and in MariaDB after a second at a busy fence.
//
// A rollback undoes Advance, so an older holder can write between two transactions of a newer
// holder. The second transaction then fails with [fencing.ErrStale], provided that both run in this
// process. A service with several replicas cannot rely on that: it must use Do, or commit its
// read-only transactions too.
//
// Advance cannot see whether you commit. So if the database loses this transaction, the holder does not
// get [fencing.ErrFenceLost], as it would after Do. For the same reason, the call to Advance, not the
// commit, counts as progress for every lock of ctx, unless the holder's previous transaction
// was rolled back. To count from the commit, call [fencing.Progress] after committing.
//
// Rolling back to a savepoint from before Advance undoes Advance. MySQL ends the transaction after
// a deadlock (error 1213), and SQLite after ON CONFLICT ROLLBACK or on a full disk; the statements
// that follow are committed one by one, without the fence. So after any error, roll back; never
// retry a single statement. In MySQL and SQLite, only Do can write to tables under [Fence.Protect].
func (f *Fence) Advance(ctx context.Context, tx Querier, guards ...string) error {
	own, ok := tx.(interface{ Rollback() error })
	if !ok {
		return fmt.Errorf("%T is %w", tx, ErrNoTransaction)
	}
	err := f.advanceOwn(ctx, sqlQuerier{tx}, guards)
	if err != nil {
		_ = own.Rollback() // the database may have ended it already
	}
	return err
}

// advanceOwn passes the fences in the caller's transaction, and stores the receipts.
func (f *Fence) advanceOwn(ctx context.Context, tx querier, guards []string) error {
	seqs, receipts, err := f.advance(ctx, tx, guards)
	if err != nil {
		return err
	}

	rolledBack := false
	for i, seq := range seqs {
		if remembered.repeats(seq, receipts[i]) {
			rolledBack = true
		} else {
			fencing.ReportProgress(seq)
		}
	}
	if !rolledBack {
		fencing.Progress(ctx)
	}

	remembered.add(seqs, receipts)
	return nil
}

func (f *Fence) advance(ctx context.Context, tx querier, guards []string) (seqs []fencing.Sequencer, receipts []string, err error) {
	seqs, err = sequencers(ctx, guards)
	if err != nil {
		return nil, nil, err
	}

	// In MySQL, reading a fence would either start the snapshot too early or wait for a
	// stalled holder. There a token is verified after it has passed.
	verifyFirst := f.config.Dialect != MySQL
	if verifyFirst {
		if err := f.verifyBefore(ctx, tx, seqs); err != nil {
			return nil, nil, err
		}
	}

	receipts, err = f.pass(ctx, tx, seqs, false)
	if err != nil {
		return nil, nil, err
	}

	if !verifyFirst {
		if err := f.verifyAfter(ctx, tx, seqs); err != nil {
			return nil, nil, err
		}
	}
	return seqs, receipts, nil
}

// verifyBefore calls Verify for the tokens that would raise a fence. A fence never decreases, so
// once it has reached a token, it can admit or refuse that token without Verify.
func (f *Fence) verifyBefore(ctx context.Context, db querier, seqs []fencing.Sequencer) error {
	return f.verify(ctx, seqs, func(seq fencing.Sequencer) (bool, error) {
		highest, err := f.highest(ctx, db, seq.Lock)
		return highest < seq.Token, err
	})
}

// verifyAfter calls Verify for the tokens that have raised a fence in this MySQL transaction.
func (f *Fence) verifyAfter(ctx context.Context, tx querier, seqs []fencing.Sequencer) error {
	return f.verify(ctx, seqs, func(seq fencing.Sequencer) (raised bool, err error) {
		err = tx.queryRow(ctx, `SELECT raised FROM fencelock_fence WHERE guard = ? FOR UPDATE`, seq.Lock).Scan(&raised)
		return raised, err
	})
}

func (f *Fence) verify(ctx context.Context, seqs []fencing.Sequencer, raises func(fencing.Sequencer) (bool, error)) error {
	if f.config.Verify == nil {
		return nil
	}
	for _, seq := range seqs {
		ask, err := raises(seq)
		if err == nil && ask {
			err = f.config.Verify(ctx, seq)
		}
		if err != nil && ctx.Err() != nil {
			err = ended(ctx) // the driver reports only that ctx was canceled, and not that the lock was lost
		}
		if err != nil {
			return fmt.Errorf("verify %s: %w", seq, err)
		}
	}
	return nil
}

// sqlQuerier implements querier for database/sql.
type sqlQuerier struct{ Querier }

func (s sqlQuerier) exec(ctx context.Context, statement string, args ...any) error {
	_, err := s.ExecContext(ctx, statement, args...)
	return err
}

func (s sqlQuerier) queryRow(ctx context.Context, query string, args ...any) scanner {
	return s.QueryRowContext(ctx, query, args...)
}
