//go:build release && linux

package upgrade

import (
	"database/sql"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// Programs call Install and Protect whenever they start, so during an upgrade each version installs over the other.
func TestProgramsRestartSideBySide(t *testing.T) {
	source := t.TempDir()
	extractLastRelease(t, source)
	previous, current := buildFenceProgram(t, "old", source), buildFenceProgram(t, "new", root)

	server := servers.StartMariaDB(t) // or MySQL, with TEST_SERVER=mysql
	require.NoError(t, server.CreateDatabase("bank"))
	places := []place{
		{"pgx", servers.StartPostgres(t, "-F").DSN("postgres"), "BYTEA"},
		{"mysql", server.DSN("bank"), "BLOB"},
		{"sqlite", "file:" + filepath.Join(t.TempDir(), "bank.db") + "?_pragma=recursive_triggers(1)", "BLOB"},
	}

	for _, p := range places {
		t.Run(p.kind, func(t *testing.T) {
			db := require.Must(sql.Open(p.kind, p.address))(t)
			defer db.Close()
			require.Must(db.Exec("CREATE TABLE accounts (id VARCHAR(50) PRIMARY KEY, data " + p.blob + ")"))(t)

			for start, starting := range []fenceProgram{previous, current, previous, previous, current} {
				starting.want(t, p, "ok", "", "-", "install")
				for _, holder := range []fenceProgram{previous, current} {
					name := holder.version + strconv.Itoa(start)
					checkProtection(t, db, p, holder, name)
					if start > 0 {
						checkInsertRetires(t, db, p, holder, name+"-inserted")
					}
				}
			}
		})
	}
}

// checkProtection checks that a holder can write a row, and that neither an older holder nor anyone without a lock can.
func checkProtection(t *testing.T, db *sql.DB, p place, holder fenceProgram, name string) {
	t.Helper()
	holder.want(t, p, "ok", "first", name, "write", readerToken)
	holder.want(t, p, "ok", "second", name, "write", readerToken)
	holder.want(t, p, "stale below "+readerToken, "stale data", name, "write", staleToken)
	if _, err := db.Exec("DELETE FROM accounts"); err == nil || !strings.Contains(err.Error(), "fencelock") {
		t.Errorf("a write without a lock: got %v, want the table to refuse it", err)
	}
	holder.want(t, p, `"second"`, "", name, "read", readerToken)
}

// checkInsertRetires checks that a holder who has found no row cannot overwrite one that was inserted without the lock.
func checkInsertRetires(t *testing.T, db *sql.DB, p place, holder fenceProgram, name string) {
	t.Helper()
	holder.want(t, p, "missing", "", name, "read", readerToken)
	require.Must(db.Exec(fmt.Sprintf("INSERT INTO accounts VALUES ('%s', 'inserted')", name)))(t)
	holder.want(t, p, "stale", "overwritten", name, "write", readerToken)
	holder.want(t, p, `"inserted"`, "", name, "read", nextToken)
}
