//go:build long

package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// The server is killed between any two steps of a transaction, and started again.
func TestKilledServerKeepsTheFence(t *testing.T) {
	t.Parallel()
	for dialect, startServer := range map[sqlfence.Dialect]func(testing.TB, ...string) *servers.Server{
		sqlfence.PostgreSQL: servers.StartPostgres, sqlfence.MySQL: byServer(servers.StartMariaDB, servers.StartMySQL),
	} {
		t.Run(string(dialect), func(t *testing.T) {
			s := startServer(t)
			require.NoError(t, s.CreateDatabase("bank"))
			db := connect(t, dialect, s.DSN("bank"))
			db.SetMaxIdleConns(0) // reads that bypass the fence need a live connection
			db.exec(t, "CREATE TABLE records (guard VARCHAR(255), name VARCHAR(255), value VARCHAR(255), PRIMARY KEY (guard, name))")
			f := db.fence(t, sqlfence.Config{})

			holder := func(token fencing.Token, fn func(tx *sql.Tx) error) error {
				return f.Do(asHolder(t, token), db, guard, fn)
			}
			want := func(after string, fence fencing.Token, count string) {
				t.Helper()
				if got, err := f.Highest(context.Background(), db, guard); err != nil || got != fence {
					t.Errorf("killed %s: the fence stands at %v, %v, want %v", after, got, err, fence)
				}
				if got := db.count(t); got != count {
					t.Errorf("killed %s: %s records, want %s", after, got, count)
				}
			}
			again := func() { s.Kill(t); s.Start(t) }

			if err := holder(33, insert(db, "a")); err != nil {
				t.Fatal(err)
			}
			again()
			want("after the commit", 33, "1")

			if err := holder(34, func(*sql.Tx) error { again(); return nil }); err == nil {
				t.Error("killed after the advance: the holder was told that it is done")
			}
			want("after the advance", 34, "1") // Do has raised the fence again

			if err := holder(34, func(tx *sql.Tx) error { err := insert(db, "b")(tx); again(); return err }); err == nil {
				t.Error("killed before the commit: the holder was told that it is done")
			}
			want("before the commit", 34, "1")

			if err := holder(35, func(*sql.Tx) error { return nil }); err != nil { // a read claims the fence too
				t.Error(err)
			}
			again()
			want("after a read", 35, "1")
			if err := holder(33, insert(db, "late")); !errors.Is(err, fencing.ErrStale) {
				t.Errorf("the holder before: got %v, want ErrStale", err)
			}

			s.Stop(t)
			s.Start(t)
			want("not, but stopped", 35, "1")
		})
	}
}
