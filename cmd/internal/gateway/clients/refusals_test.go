package clients

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/test/require"
)

// The clients refuse connections on which the fence would not run, or would end somebody
// else's transaction.
func TestRefusedConnections(t *testing.T) {
	for _, d := range databases {
		t.Run(string(d.dialect), func(t *testing.T) {
			dsn, address := d.dsn(t)
			db, err := sql.Open(d.driver, dsn)
			require.NoError(t, err)
			defer db.Close()
			fence, err := sqlfence.New(sqlfence.Config{Dialect: d.dialect})
			require.NoError(t, err)
			require.NoError(t, fence.CreateTable(t.Context(), db))
			require.NoError(t, second(db.Exec("CREATE TABLE notes (id INT)")))

			for _, other := range d.others {
				if driver, ok := strings.CutPrefix(other, "Python/"); ok {
					t.Run(other, func(t *testing.T) { run(t, interpreters["Python"].command("", "refusals.py", driver, address)) })
				}
			}
			t.Run("JavaScript/drivers", func(t *testing.T) {
				if d.dialect != sqlfence.SQLite { // Debian has no driver with a query method
					findDrivers(t)
					run(t, interpreters["JavaScript"].command("", "refusals.js", string(d.dialect), address))
				}
			})
			t.Run("JavaScript/open transaction", func(t *testing.T) {
				conn, err := db.Conn(t.Context())
				require.NoError(t, err)
				defer conn.Close()
				require.NoError(t, second(conn.ExecContext(t.Context(), "BEGIN")))
				require.NoError(t, second(conn.ExecContext(t.Context(), "INSERT INTO notes VALUES (77)")))
				p := start(t, "JavaScript")
				p.db = conn
				p.tell("transact", string(d.dialect), "-", address, guard+"#1", "SELECT 1")
				if got := p.hear("FencelockError"); !strings.Contains(got, "commit or roll back") {
					t.Errorf("got %q, want the advice to commit or roll back", got)
				}
				if rows, err := read(t.Context(), conn, "SELECT id FROM notes WHERE id = 77"); err != nil || len(rows) != 1 {
					t.Errorf("the caller's row: got %v, %v; want it kept", rows, err)
				}
				require.NoError(t, second(conn.ExecContext(t.Context(), "ROLLBACK")))
			})
		})
	}
}

// A forked Python process neither uses nor releases its parent's lock.
func TestFork(t *testing.T) {
	api := serve(t, clustertest.Start(t, 1).Endpoints()...)
	run(t, interpreters["Python"].command(api.URL, "fork.py"))
}
