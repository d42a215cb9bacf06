package sqlfence_test

import (
	"database/sql"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/skip"
)

func TestRestoresOfSQLite(t *testing.T) {
	shell, err := exec.LookPath("sqlite3")
	if err != nil {
		skip.Test(t, "%v: apt-get install sqlite3", err)
	}
	file := func(b *bank) string {
		path, _, _ := strings.Cut(strings.TrimPrefix(b.dsn, "file:"), "?")
		return path
	}

	db := open(t, sqlfence.SQLite)
	db.exec(t, keyedAccounts)
	source := &bank{t, db, db.fence(t, sqlfence.Config{})}
	source.protect(balances())
	source.exec(t, "INSERT INTO accounts (id, balance) VALUES (43, 100)")
	source.wantAdmitted(source.do(33))

	// load restores what a command of the shell prints, after some statements.
	load := func(b *bank, command string, before ...string) {
		b.Helper()
		dump := runTool(b.T, nil, shell, file(source), command)
		runTool(b.T, append([]byte(strings.Join(before, "\n")), dump...), shell, "-bail", file(b))
	}
	const write = "UPDATE accounts SET balance = 1"
	wantToldToProtect := func(b *bank) {
		b.Helper()
		wantMessage(b.T, b.do(34, "INSERT INTO accounts (id) VALUES (42)", write), "--protect")
		b.protect(balances())
	}

	for name, restore := range map[string]func(b *bank){
		"everything": func(b *bank) { load(b, ".dump") },
		"one table over itself": func(b *bank) {
			load(b, ".dump")
			load(b, ".dump accounts", "DROP TABLE accounts;")
			wantToldToProtect(b)
		},
		"one table over itself, under holders": func(b *bank) {
			load(b, ".dump")
			b.wantAdmitted(b.do(40, findAccount))
			other := fencing.Sequencer{Lock: "accounts/77", Token: 40} // its only pass is rolled back
			pass := func() error {
				tx := b.begin(b.T, sql.LevelDefault)
				return errors.Join(b.fence.Advance(fencing.NewContext(b.Context(), other), tx, other.Lock), tx.Rollback())
			}
			b.wantAdmitted(pass())

			load(b, ".dump accounts", "DROP TABLE accounts;")
			b.exec(b, openAccount, "INSERT INTO accounts (id) VALUES (77)")
			b.protect(balances())
			b.wantRetired(b.do(40, b.saveTen()))
			b.wantRetired(pass())

			b.wantAdmitted(b.do(41, "DELETE FROM accounts WHERE id = 42"))
			b.protect(balances())
			b.wantAdmitted(b.do(41))
		},
		"all tables but one": func(b *bank) {
			load(b, ".dump accounts fencelock_installation fencelock_fence fencelock_floor fencelock_protected fencelock_inserted")
			wantMessage(b.T, b.do(34), "install")
			b.install()
			wantToldToProtect(b)
		},
		"the schema": func(b *bank) {
			load(b, ".schema")
			wantCode(b, "before the installation", b.do(34), "FL007")
			b.install()
			wantToldToProtect(b)
		},
		"the schema of one table": func(b *bank) {
			load(b, ".schema accounts")
			b.install()
			wantToldToProtect(b)
		},
		"the schema, then the data": func(b *bank) {
			load(b, ".schema")
			load(b, ".dump --data-only")
			b.wantRetired(b.do(32))
		},
		"the data, after an installation": func(b *bank) {
			b.exec(b, keyedAccounts, "CREATE TABLE records (guard, name, value)")
			b.install()
			b.protect(balances())
			load(b, ".dump --data-only", "PRAGMA recursive_triggers = on;")
			b.wantRetired(b.do(32))
		},
		"a table that is renamed": func(b *bank) {
			load(b, ".dump")
			b.exec(b, "ALTER TABLE accounts RENAME TO ledger", "INSERT INTO ledger (id) VALUES (44)")
			b.wantAdmitted(b.do(34))
			wantRefusal(b.T, b.unfenced("UPDATE ledger SET balance = 1"), "needs the lock")
			b.exec(b, "ALTER TABLE ledger RENAME TO accounts")
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := &bank{t, connect(t, sqlfence.SQLite, sqliteFile(t.TempDir())), source.fence}
			restore(b)
			lastToken += 10
			b.wantInsertKept(lastToken, func() error { return b.unfenced(openAccount) })
			wantRefusal(t, b.unfenced(write), "needs the lock")
		})
	}
}
