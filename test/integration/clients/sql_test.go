//go:build system

package main

import (
	"database/sql"
	"net/url"
	"path/filepath"
	"testing"

	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// These programs raise a fence. Their arguments are a dialect, a URL, a lock's name, and a sequencer.
const (
	raiseInPython = `
import sys
sys.path.append("tests")
import fencelock, stacks
dialect, url, name, sequencer = sys.argv[1:]
with fencelock.Sequencer.parse(sequencer, name=name).transaction(lambda: stacks.connect(url)):
    pass
`
	raiseInJavaScript = `
import mysql from "mysql2/promise"
import pg from "pg"
import { Sequencer } from "fencelock"
const [dialect, url, name, sequencer] = process.argv.slice(1)
const pool = dialect === "mysql" ? mysql.createPool(url) : new pg.Pool({ connectionString: url })
const holder = Sequencer.parse(sequencer, { name })
if (String(holder) !== sequencer) throw new Error("the sequencer has become " + holder)
await holder.transaction(pool, () => {})
await pool.end()
`
)

// All clients raise the same fence for the same lock. A client that encoded a lock's name in its own way would pass its own
// tests, but would not fence off a holder in another language.
func TestClientsShareFences(t *testing.T) {
	t.Parallel()
	needPython(t)
	needJavaScript(t)
	needJava(t)

	r := sharedRig(t)
	name := firstDatabase + r.nextID()
	require.NoError(t, r.postgres.CreateDatabase(name))
	require.NoError(t, r.mysql.CreateDatabase(name))
	file := filepath.Join(t.TempDir(), name)

	for _, d := range []struct {
		dialect          sqlfence.Dialect
		driver, dsn, url string
	}{
		{sqlfence.PostgreSQL, "pgx", r.postgres.DSN(name), postgresURL(r.postgres, name)},
		{sqlfence.MySQL, "mysql", r.mysql.DSN(name), r.mysqlURL(name)},
		{sqlfence.SQLite, "sqlite", file, "sqlite:///" + file},
	} {
		t.Run(string(d.dialect), func(t *testing.T) {
			db, err := sql.Open(d.driver, d.dsn)
			require.NoError(t, err)
			defer db.Close()
			fence, err := sqlfence.New(sqlfence.Config{Dialect: d.dialect})
			require.NoError(t, err)
			require.NoError(t, fence.Install(t.Context(), db))

			seq := fencing.Sequencer{Lock: `accounts/It's 100% ü😀\`, Token: 1 << 62}
			raise := func(dir, lock string, program ...string) {
				seq.Token++
				args := append(program[1:], string(d.dialect), d.url, lock, seq.String())
				runIn(t, dir, r.variables(), program[0], args...)
				if got, err := fence.Highest(t.Context(), db, seq.Lock); err != nil || got != seq.Token {
					t.Errorf("after %s, Go finds the fence at %v, %v; want %v", program[0], got, err, seq.Token)
				}
			}

			raise(pythonDir, seq.Lock, python, "-c", raiseInPython)
			if d.dialect != sqlfence.SQLite { // which the JavaScript and Java clients do not support
				raise(javaScriptTests, seq.Lock, "node", "--input-type=module", "--eval", raiseInJavaScript)
				raise(".", url.QueryEscape(seq.Lock), workers.JavaCommand("RaiseFence")...)
			}
		})
	}
}
