package sqlfence_test

import (
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Four statements are the pass, the update, the end of the block and COMMIT. database/sql begins with one and closes
// its *sql.Tx with another, two turn autocommit off and on, and one refuses writes that come after the commit.
func TestRoundTripsInMySQL(t *testing.T) {
	b := newBank(t, sqlfence.MySQL)
	b.SetMaxOpenConns(1)

	sent := func() (total int) {
		for _, counter := range []string{"Questions", "Com_stmt_prepare"} { // the first leaves out the second
			var n int
			require.NoError(t, b.QueryRow("SHOW SESSION STATUS LIKE '"+counter+"'").Scan(&counter, &n))
			total += n
		}
		return total
	}

	before := sent()
	require.NoError(t, b.do(33, debit))
	const counting = 2
	if got := sent() - before - counting; got != 9 {
		t.Errorf("got %d round trips, want 9", got)
	}
}
