package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/fencing"
)

// Do runs fn in a transaction that has passed the fence of guard, and commits it. It uses
// the sequencer of that lock in ctx. If ctx has no sequencer, the error is
// [fencing.ErrMissing]; if it only has those of other locks, [fencing.ErrWrongGuard]; if
// the holder has been overtaken, a [*fencing.StaleError].
//
// fn must read and write through tx only, and must neither commit nor roll back. In MySQL
// it must not run statements that commit implicitly, such as CREATE TABLE. fn runs at
// most once. A nested Do with the same guard would deadlock. In PostgreSQL, nothing
// detects a ROLLBACK or COMMIT that fn runs as a statement; what follows it is written
// without the fence. If db is a *sql.Conn, nothing else may use it until Do returns.
//
// If the database ends the transaction while fn runs, for example because of a deadlock,
// nothing that fn does afterwards takes effect, and Do returns an error: call it again.
// In MySQL and SQLite this requires a dedicated connection, so db must be a *sql.DB, a
// *sql.Conn or a type that embeds one. The SQLite driver must support commit hooks, as
// modernc.org/sqlite and mattn/go-sqlite3 do.
//
// After any error except [fencing.ErrUncertain], nothing was written. ErrUncertain means
// that the answer to the commit was lost. If the transaction is still running, it holds
// the fence's row, so its outcome is settled before the next Do with this guard, by any
// holder, can read or write.
func (f *Fence) Do(ctx context.Context, db DB, guard string, fn func(tx *sql.Tx) error) error {
	return f.DoAll(ctx, db, []string{guard}, fn)
}

// DoAll is like [Fence.Do] with several guards at once, each with its own sequencer in
// ctx. It passes the fences in the order of their names, so that two calls cannot
// deadlock.
func (f *Fence) DoAll(ctx context.Context, db DB, guards []string, fn func(tx *sql.Tx) error) error {
	seqs, err := sequencers(ctx, guards)
	if err != nil {
		return err
	}
	release, err := reserve(db)
	if err != nil {
		return err
	}
	defer release()
	for _, seq := range seqs {
		if err := f.verify(ctx, db, f.sql.glance, seq); err != nil {
			return err
		}
	}
	tx, err := f.begin(ctx, db, seqs)
	if err != nil {
		return err
	}
	defer tx.close()
	if err := fn(tx.Tx); err != nil {
		return err
	}
	err = f.unmark(ctx, tx.Tx, seqs)
	if end := ended(ctx); end != nil {
		return fmt.Errorf("rolled back before the commit: %w", end)
	}
	if err != nil {
		tx.marked = true
		return err
	}
	return tx.commit()
}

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
			err = check(guard, seq)
		}
		if err != nil {
			return nil, err
		}
		seqs[i] = seq
	}
	return seqs, nil
}

// attempts limits how many times a transaction is started. Nothing is lost by starting
// over before fn has run, so errors after which databases expect a retry (deadlocks
// between two holders of a new guard, serialization failures at the fence) are handled
// without knowing any driver's error types. A permanent error costs this many attempts.
const attempts = 5

// begin opens a transaction and passes every fence, waiting until ctx ends. After each
// wait it terminates the sessions of overtaken holders.
func (f *Fence) begin(ctx context.Context, db DB, seqs []fencing.Sequencer) (*transaction, error) {
	give, err := f.turns.take(ctx, db, seqs)
	if err != nil {
		return nil, err
	}
	defer give()
	var evicted bool
	var unable error
	for tries := 0; tries < attempts; {
		var tx *transaction
		tx, err = f.tryBegin(ctx, db, seqs)
		switch {
		case err == nil:
			return tx, nil
		case errors.Is(err, fencing.ErrStale):
			return nil, err
		case ctx.Err() != nil:
			return nil, errors.Join(fmt.Errorf("wait for the fence: %w", ended(ctx)), unable)
		case mustRestart(err):
			continue
		}
		evicted, unable = f.evict(ctx, db, seqs)
		if !evicted && !lockTimeout(err) {
			tries++
		}
	}
	return nil, err
}

// mustRestart reports whether PostgreSQL refused a transaction that was waiting at the
// fence because another one has passed (40001), or a newer holder ended its session (57P01).
func mustRestart(err error) bool {
	return sqlState(err) == "40001" || sqlState(err) == "57P01"
}

// tryBegin opens a transaction, and waits at each fence for at most f.patience.
func (f *Fence) tryBegin(ctx context.Context, db DB, seqs []fencing.Sequencer) (*transaction, error) {
	tx, err := f.open(ctx, db)
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	if err := f.pass(ctx, tx.Tx, seqs); err != nil {
		tx.close()
		return nil, err
	}
	return tx, nil
}

// pass passes every fence, and leaves the session with its own lock timeout.
func (f *Fence) pass(ctx context.Context, tx *sql.Tx, seqs []fencing.Sequencer) (err error) {
	for _, seq := range seqs {
		if err := f.advance(ctx, tx, f.sql.marking, seq); err != nil {
			return err
		}
	}
	if f.config.Dialect == MySQL {
		_, err = tx.ExecContext(ctx, mysqlRestoreWait)
	}
	return err
}

// unmark removes the marks that tryBegin has set, so that no mark is ever committed. If a
// mark is missing, the transaction that set it has ended.
func (f *Fence) unmark(ctx context.Context, tx *sql.Tx, seqs []fencing.Sequencer) error {
	if f.sql.unmark == "" {
		return nil
	}
	for _, seq := range seqs {
		result, err := f.sql.exec(ctx, tx, f.sql.unmark, seq.Lock)
		if errors.Is(err, sql.ErrTxDone) {
			return fmt.Errorf("the function behind the fence of %q committed or rolled back: %w: %w", seq.Lock, fencing.ErrUncertain, err)
		}
		if err != nil {
			return fmt.Errorf("unmark the fence of %q: %w", seq.Lock, err)
		}
		if n, err := result.RowsAffected(); err != nil || n != 1 {
			return fmt.Errorf("the transaction behind the fence of %q ended before its function returned: the database aborted it, or the function committed or rolled back: %w",
				seq.Lock, errors.Join(err, sql.ErrTxDone))
		}
	}
	return nil
}
