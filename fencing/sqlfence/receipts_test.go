package sqlfence_test

import (
	"database/sql"
	"errors"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// passAndRollBack passes the fence in a transaction that is rolled back, as a read usually is.
func (db *database) passAndRollBack(t *testing.T, f *sqlfence.Fence, token fencing.Token) {
	t.Helper()
	tx := db.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(f.Advance(asHolder(t, token), tx, guard), tx.Rollback()))
}

// The older holder's row is pruned, so that the fence has no row before its write and none after it.
func TestCrossingIsNoticedAfterAPrune(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		db.passAndRollBack(t, f, 34)
		require.NoError(t, f.Do(asHolder(t, 33), db, guard, insert(db, "late")))
		require.NoError(t, f.Prune(t.Context(), db, "", 34))
		if err := f.Do(asHolder(t, 34), db, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("got %v, want ErrStale", err)
		}
	})
}

func TestCrossingIsNoticedByAnotherFence(t *testing.T) {
	db := open(t, sqlfence.SQLite)
	db.passAndRollBack(t, db.fence(t, sqlfence.Config{}), 34)
	require.NoError(t, db.fence(t, sqlfence.Config{}).Do(asHolder(t, 33), db, guard, insert(db, "late")))
	if err := db.fence(t, sqlfence.Config{}).Do(asHolder(t, 34), db, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
}

// A holder's receipts from one database mean nothing in another, and a prune does not invalidate the receipt of a committed pass.
func TestReceiptsOfTwoDatabases(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		other := open(t, db.dialect)
		require.NoError(t, f.Install(t.Context(), other))
		require.NoError(t, f.Do(asHolder(t, 33), other, guard, execAll()))
		db.passAndRollBack(t, f, 34)
		other.passAndRollBack(t, f, 34)
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))
		require.NoError(t, f.Prune(t.Context(), db, "", 34))
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))

		require.NoError(t, f.Do(asHolder(t, 33), other, guard, execAll()))
		if err := f.Do(asHolder(t, 34), other, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("got %v, want ErrStale", err)
		}
	})
}

// Neither rollbacks, nor concurrent transactions, nor the higher numbers of another database look like a loss.
func TestLossIsNoticedOnlyWhereItHappens(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.patientFence(t, sqlfence.Config{})
		other := open(t, db.dialect)
		require.NoError(t, f.Install(t.Context(), other))

		var group errgroup.Group
		for range 8 {
			group.Go(func() error { return f.Do(asHolder(t, 34), db, guard, execAll()) })
		}
		require.NoError(t, group.Wait())
		db.passAndRollBack(t, f, 34)
		require.NoError(t, f.Do(asHolder(t, 34), other, guard, execAll()))

		restore := other.backUp(t)
		require.NoError(t, f.Do(asHolder(t, 34), other, guard, execAll()))
		restore()
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))
		if err := f.Advance(asHolder(t, 34), other.begin(t, sql.LevelDefault), guard); !errors.Is(err, fencing.ErrFenceLost) {
			t.Errorf("got %v, want ErrFenceLost", err)
		}
	})
}

func TestLossIsNoticedBehindEachGuard(t *testing.T) {
	db := open(t, sqlfence.SQLite)
	f := db.fence(t, sqlfence.Config{})
	guards := []string{guard, otherGuard}
	both := fencing.NewContext(asHolder(t, 34), fencing.Sequencer{Lock: otherGuard, Token: 34})
	require.NoError(t, f.DoAll(both, db, guards, execAll()))

	restore := db.backUp(t)
	require.NoError(t, f.DoAll(both, db, guards, execAll()))
	restore()

	for _, name := range guards {
		if err := f.Do(both, db, name, execAll()); !errors.Is(err, fencing.ErrFenceLost) {
			t.Errorf("%s: got %v, want ErrFenceLost", name, err)
		}
	}
}

var errNothingToDo = errors.New("nothing to do")

// The holder's next request may reach another replica of a service, which has no receipt.
func TestDoRaisesTheFenceAfterARollback(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		if err := f.Do(asHolder(t, 34), db, guard, func(*sql.Tx) error { return errNothingToDo }); !errors.Is(err, errNothingToDo) {
			t.Errorf("got %v, want the function's error", err)
		}
		if err := f.Do(asHolder(t, 33), db, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("the older holder got %v, want ErrStale", err)
		}

		guards := []string{guard, otherGuard}
		both := fencing.NewContext(asHolder(t, 35), fencing.Sequencer{Lock: otherGuard, Token: 35})
		_ = f.DoAll(both, db, guards, func(*sql.Tx) error { return errNothingToDo })
		for _, name := range guards {
			if got, err := f.Highest(t.Context(), db, name); err != nil || got != 35 {
				t.Errorf("after a rollback with two guards: the fence of %s stands at %v, %v, want 35", name, got, err)
			}
		}
	})
}

// The older holder is already waiting at the fence, and gets in as soon as Do rolls back.
func TestDoWithholdsAnErrorThatIsOutOfDate(t *testing.T) {
	db := open(t, sqlfence.MySQL) // it grants a row to its waiters in order
	f := db.patientFence(t, sqlfence.Config{})
	older := make(chan error, 1)
	require.NoError(t, f.Do(asHolder(t, 33), db, guard, execAll()))

	err := f.Do(asHolder(t, 34), db, guard, func(*sql.Tx) error {
		go func() { older <- f.Do(asHolder(t, 33), db, guard, insert(db, "late")) }()
		db.awaitWaiter(t)
		return errNothingToDo
	})

	require.NoError(t, <-older)
	if !errors.Is(err, fencing.ErrStale) || errors.Is(err, errNothingToDo) {
		t.Errorf("got %v, want ErrStale instead of the function's error", err)
	}
}
