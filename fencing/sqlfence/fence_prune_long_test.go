//go:build long

package sqlfence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestPrune(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		tx := db.begin(t, sql.LevelDefault)
		for token := range 600 { // more than one batch of MySQL
			require.NoError(t, execAll(db.call("advance", fmt.Sprintf("'jobs/%d', %[1]d", token+1)))(tx))
		}
		require.NoError(t, tx.Commit())
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))

		require.NoError(t, f.Prune(t.Context(), db, "", 600))
		require.NoError(t, f.Prune(t.Context(), db, "", 1)) // the floor does not fall
		if got := db.value(t, "SELECT COUNT(*) FROM "+db.table("fence")); got != "1" {
			t.Errorf("%s rows are left, want that of token 600", got)
		}

		for _, token := range []fencing.Token{33, 599} {
			err := f.Do(asHolder(t, token), db, guard, insert(db, "late"))
			var stale *fencing.StaleError
			if !errors.As(err, &stale) || stale.Highest != 600 || !strings.Contains(err.Error(), "pruned") {
				t.Errorf("token %v: got %v, want it below the floor of 600", token, err)
			}
		}
		require.NoError(t, f.Do(asHolder(t, 600), db, guard, execAll()))
		if err := f.Prune(t.Context(), db, "", 0); !errors.Is(err, fencing.ErrMalformed) {
			t.Errorf("token 0: got %v, want ErrMalformed", err)
		}

		// A later call raises the floor. Neither a lower floor for a longer prefix nor another installation lowers it.
		require.NoError(t, f.Do(asHolder(t, 700), db, guard, execAll()))
		require.NoError(t, f.Prune(t.Context(), db, "", 701))
		require.NoError(t, f.Prune(t.Context(), db, "accounts/", 2))
		require.NoError(t, f.Install(t.Context(), db))
		err := f.Do(asHolder(t, 600), db, guard, insert(db, "late"))
		if stale, ok := errors.AsType[*fencing.StaleError](err); !ok || stale.Highest != 701 {
			t.Errorf("token 600 after its successor's row was pruned: got %v, want it below the floor of 701", err)
		}
	})
}
