package sqlfence_test

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Two clusters share a database, and the tokens of one are far ahead of the other's.
func TestPruneLeavesOtherPrefixesAlone(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		do := func(lock string, token fencing.Token) error {
			return f.Do(fencing.NewContext(t.Context(), fencing.Sequencer{Lock: lock, Token: token}), db, lock, execAll())
		}
		require.NoError(t, errors.Join(do("é_/a", 9000), do("éx/a", 5)))
		require.NoError(t, f.Prune(t.Context(), db, "é_/", 9001))

		if err := errors.Join(do("éx/a", 6), do("éx/new", 7), do("É_/new", 8)); err != nil {
			t.Errorf("the other cluster's holders: %v", err)
		}
		for lock, token := range map[string]fencing.Token{"é_/a": 9000, "éx/a": 5} {
			if err := do(lock, token); !errors.Is(err, fencing.ErrStale) {
				t.Errorf("%s with token %v: got %v, want ErrStale", lock, token, err)
			}
		}
		if got, err := f.Highest(t.Context(), db, "é_/a"); err != nil || got != 0 {
			t.Errorf("the pruned fence is at %v, %v, want no row", got, err)
		}
	})
}

// An old holder begins its transaction. Then a newer one comes and goes, and its row is pruned.
func TestPruneAfterTheSnapshot(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		for i, isolation := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
			token := fencing.Token(10 * (i + 1))
			old := db.begin(t, isolation)
			require.NoError(t, execAll("SELECT * FROM records")(old))

			require.NoError(t, f.Do(asHolder(t, token+1), db, guard, execAll()))
			require.NoError(t, f.Prune(t.Context(), db, "", token+2))
			if err := f.Advance(asHolder(t, token), old, guard); !errors.Is(err, fencing.ErrStale) && !errors.Is(err, sqlfence.ErrRestart) {
				t.Fatalf("%v: got %v, want a refusal", isolation, err)
			}
		}
	})
}

// An old holder's call is already under way when the row is deleted.
func TestPruneDuringTheCall(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))

	pruning := db.begin(t, sql.LevelDefault)
	old := make(chan error, 1)
	require.NoError(t, execAll(db.call("prune", "'', 35"))(pruning))
	go func() { old <- f.Do(asHolder(t, 33), db, guard, insert(db, "late")) }()
	db.awaitWaiter(t)

	require.NoError(t, pruning.Commit())
	if err := <-old; !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
}

func TestPruneDoesNotWaitForAStalledHolder(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		require.NoError(t, f.Do(asHolder(t, 33), db, guard, execAll()))
		stalled := db.stall(t, f, 34)
		require.NoError(t, f.Prune(asBoundedHolder(t, 1), db, "", 35))
		require.NoError(t, stalled.Commit())
		if got, err := f.Highest(t.Context(), db, guard); err != nil || got != 34 {
			t.Errorf("the fence is at %v, %v, want 34", got, err)
		}
	})
}
