package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/retry"
)

// Do runs fn in a transaction that has passed the fence of guard, and commits it. It uses
// the sequencer of that lock in ctx. The error is [fencing.ErrMissing] if ctx has no sequencer,
// [fencing.ErrWrongGuard] if it has sequencers only for other locks, a [*fencing.StaleError] if
// the holder has been overtaken, and [fencing.ErrFenceLost] if the database has lost what an
// earlier Do of this holder committed.
//
// fn must read and write through tx only, and must neither commit nor roll back. In MySQL
// it must not run statements that commit implicitly, such as CREATE TABLE. fn runs at
// most once. A nested Do with the same guard would deadlock. Do waits for a statement that another
// goroutine is running in tx, and later writes fail.
//
// Each commit counts as progress for every lock of ctx, even if fn only read. Individual statements
// do not count, so call [fencing.Progress] in a transaction that takes longer than a lock's MaxSilence.
//
// If fn fails, Do rolls back, and then raises the fence in a separate transaction, so that what fn
// read remains valid. If another holder got in between the two transactions, Do returns
// [fencing.ErrStale] instead of fn's error. Do gives the second transaction three seconds. If it fails,
// only this process can notice an older holder's write.
//
// If the database ends the transaction while fn runs, for example because of a deadlock,
// nothing that fn does afterwards takes effect, and Do returns an error. For this, the
// SQLite driver must support commit hooks, as modernc.org/sqlite and mattn/go-sqlite3 do.
//
// The MySQL driver ignores ctx while it commits or rolls back. Set its readTimeout, or Do
// can wait indefinitely for a server that has stopped answering.
//
// After any error except [fencing.ErrUncertain], nothing was written. ErrUncertain has two
// causes:
//
//   - The answer to the commit was lost. If the transaction is still running, it holds the
//     fence's row, so its outcome is settled before the next Do with this guard, by any
//     holder, can read or write.
//   - The transaction ended while fn ran, so some of fn's writes may have been committed, even
//     without the fence; only [Fence.Protect] refuses such writes. The error wraps fn's error. If
//     fn returns a deadlock error, the outcome is not uncertain: call Do again. Nor is it in SQLite,
//     or in PostgreSQL if fn has called tx.Rollback and the next pass of the fence confirms that.
//
// If fn commits, Do may be unable to detect it, because ctx has ended, the connection is broken, or
// PostgreSQL has aborted the next transaction. Do then fails with that error. If fn sends
// ROLLBACK as a statement and then calls tx.Commit, Do takes that for tx.Rollback. In MySQL, Do succeeds
// after a commit by fn if nobody has passed the fence since, because nothing was lost.
func (f *Fence) Do(ctx context.Context, db DB, guard string, fn func(tx *sql.Tx) error) error {
	return f.DoAll(ctx, db, []string{guard}, fn)
}

// DoAll is like [Fence.Do] with several guards at once, each with its own sequencer in
// ctx. It passes the fences in the order of their names, so that two calls cannot
// deadlock.
func (f *Fence) DoAll(ctx context.Context, db DB, guards []string, fn func(tx *sql.Tx) error) error {
	return f.do(ctx, sqlPool{sqlQuerier{db}, db}, guards, func(tx driverTx) error { return fn(tx.(sqlTx).tx) })
}

// do implements [Fence.DoAll] and [DoAllPgx]. It passes fn a transaction that db has opened.
func (f *Fence) do(ctx context.Context, db pool, guards []string, fn func(driverTx) error) error {
	seqs, err := sequencers(ctx, guards)
	if err != nil {
		return err
	}
	if err := f.verifyBefore(ctx, db, seqs); err != nil {
		return err
	}

	tx, err := f.begin(ctx, db, seqs, true)
	if err != nil {
		return err
	}
	var failure error // of fn itself
	err = f.run(ctx, tx, seqs, func(tx driverTx) error {
		failure = fn(tx)
		return failure
	})
	if err == nil {
		fencing.Progress(ctx)
		return nil
	}
	if errors.Is(err, fencing.ErrUncertain) && !tx.sealed {
		return err
	}

	// Only a rollback lets the next pass get the same receipts. In SQLite, the hook has refused any commit.
	// In MySQL, that rollback may have been a deadlock's, after which fn has written more and committed.
	receipts, refusal := f.raise(ctx, db, seqs)
	if tx.sealed {
		if tx.dialect == MySQL || (tx.dialect == PostgreSQL && !slices.Equal(receipts, tx.receipts)) {
			return err
		}
		err = errRolledBack
		if failure != nil {
			err = fmt.Errorf("%w: %w", errRolledBack, failure)
		}
	}
	if errors.Is(refusal, errCrossed) || errors.Is(refusal, errLost) {
		// The caller must not act on fn's error, which may be based on outdated reads.
		return fmt.Errorf("%w (the transaction had failed with: %v)", refusal, err)
	}
	return err
}

// raiseTimeout limits the pass after a rollback, and suffices to evict an older holder. That pass may be waiting for the
// holder's own broken connection, which only the next holder can evict.
const raiseTimeout = 3 * time.Second

// raise passes the fences in a transaction that does nothing else. It is called after a rollback, which undoes the pass although the
// holder may still act on what it read. Receipts are not enough, because the holder's next transaction may run in another process.
func (f *Fence) raise(ctx context.Context, db pool, seqs []fencing.Sequencer) (receipts []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()

	tx, err := f.begin(ctx, db, seqs, false)
	if err != nil {
		return nil, err
	}
	defer tx.close()
	return tx.receipts, tx.commit()
}

// run runs fn in tx, and ends tx.
func (f *Fence) run(ctx context.Context, tx *transaction, seqs []fencing.Sequencer, fn func(driverTx) error) (err error) {
	defer func() {
		if committed := tx.close(); committed && !errors.Is(err, fencing.ErrUncertain) {
			err = errors.Join(errEndedEarly, err)
		}
	}()

	if err := fn(tx.driverTx); err != nil {
		if ctx.Err() == nil && !hasState(err, "40001") && errors.Is(f.leave(ctx, tx, seqs), errEndedEarly) {
			return fmt.Errorf("%w: %w", errEndedEarly, err)
		}
		return err
	}

	return tx.exclusively(ctx, func() error {
		err = f.leave(ctx, tx, seqs)
		if end := ended(ctx); end != nil && !errors.Is(err, errEndedEarly) {
			return fmt.Errorf("rolled back before the commit: %w", end)
		}
		if err != nil {
			return err
		}
		return tx.commit()
	})
}

var errEndedEarly = fmt.Errorf("%w: the transaction ended before the function behind the fence returned; "+
	"the function must not commit, roll back or ignore errors", fencing.ErrUncertain)

var errRolledBack = errors.New("the transaction was rolled back before the function behind the fence returned, so nothing was written")

// sequencers returns the sequencer of each guard, in the order of the guards' names.
func sequencers(ctx context.Context, guards []string) ([]fencing.Sequencer, error) {
	if len(guards) == 0 {
		return nil, fmt.Errorf("no guard is named: %w", fencing.ErrMissing)
	}

	sorted := slices.Compact(slices.Sorted(slices.Values(guards)))
	seqs := make([]fencing.Sequencer, len(sorted))
	for i, guard := range sorted {
		seq, err := fencing.ForGuard(ctx, guard)
		if err == nil {
			err = fencing.CheckName(guard)
		}
		if err != nil {
			return nil, err
		}
		seqs[i] = seq
	}
	return seqs, nil
}

// attempts limits how many times a transaction is started after errors that may not be
// transient, such as a broken connection. Nothing is lost by starting over before fn has run.
const attempts = 5

// maxRestartPause limits the backoff between two waits at a fence, and thus how much it can delay a hand-over.
const maxRestartPause = 50 * time.Millisecond

// begin opens a transaction and passes every fence. Like a statement that waits for a row lock, it waits until ctx ends.
func (f *Fence) begin(ctx context.Context, db pool, seqs []fencing.Sequencer, entering bool) (*transaction, error) {
	release, err := f.waiters.acquire(ctx, db, seqs)
	if err != nil {
		return nil, err
	}
	defer release()

	var cannotEvict error
	pacer := retry.Pacer{MaxPause: maxRestartPause}
	for tries := 0; tries < attempts; {
		var tx *transaction
		tx, err = f.tryBegin(ctx, db, seqs, entering)
		if err == nil {
			return tx, nil
		}

		code, _ := parseRefusal(err)
		switch {
		case errors.Is(err, fencing.ErrStale), errors.Is(err, errLost):
			return nil, err
		case ctx.Err() != nil:
			return nil, errors.Join(fmt.Errorf("wait for the fence: %w", ended(ctx)), cannotEvict)
		case code == codeCannotEvict: // the older holder may yet finish
			cannotEvict = err
		case !mustRestart(err):
			tries++
			continue
		}
		pacer.Wait(ctx) // if ctx ends, the next attempt reports it
	}
	return nil, err
}

// mustRestart reports whether a wait at the fence was merely cut short: by the schema, by
// PostgreSQL's lock_timeout (55P03), or by a newer holder that ended the session (57P01).
func mustRestart(err error) bool {
	return errors.Is(err, ErrRestart) || hasState(err, "55P03") || hasState(err, "57P01")
}

// tryBegin opens a transaction and passes every fence.
func (f *Fence) tryBegin(ctx context.Context, db pool, seqs []fencing.Sequencer, entering bool) (*transaction, error) {
	tx, err := db.open(ctx, f.config)
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	receipts, err := f.pass(ctx, tx, seqs, entering)
	if err != nil {
		tx.close()
		return nil, err
	}

	remembered.add(seqs, receipts)
	tx.receipts = receipts
	tx.onCommit = func() { remembered.addCommitted(seqs, receipts) }
	if entering {
		tx.entered = seqs
	}
	return tx, nil
}

// leave closes the protected tables again, and fails if the transaction that entered has ended.
func (f *Fence) leave(ctx context.Context, tx *transaction, seqs []fencing.Sequencer) error {
	for _, seq := range seqs {
		err := f.callLeave(ctx, tx, seq)
		if err == nil {
			continue
		}
		// database/sql also ends the transaction when ctx ends.
		closedByFn := errors.Is(err, errEndedEarly) || (errors.Is(err, sql.ErrTxDone) && ctx.Err() == nil)
		if code, _ := parseRefusal(err); code == codeEnded || closedByFn {
			tx.sealed = closedByFn || tx.dialect == SQLite
			err = errEndedEarly
		}
		return fmt.Errorf("leave the fence of %q: %w", seq.Lock, err)
	}
	return nil
}
