package sqlfence_test

// These tests restore the dumps of mariadb-dump or mysqldump. Afterwards the protection is whole, or holders are told what to run.

import (
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// runMySQLTool runs the server's shell, or the tool with a suffix such as "dump", as root on the bank's database.
func (b *bank) runMySQLTool(suffix string, input []byte, args ...string) []byte {
	b.Helper()
	program := strings.TrimSuffix("mariadb-"+suffix, "-")
	if servers.WantMySQL() {
		program = filepath.Join(filepath.Dir(servers.MySQLShell(b)), "mysql"+suffix)
	} else if _, err := exec.LookPath(program); err != nil {
		skip.Test(b, "%s is not installed: apt-get install mariadb-client", program)
	}
	login := b.login(b)
	host, port, err := net.SplitHostPort(login.Addr)
	require.NoError(b, err)

	return runTool(b.T, input, program, append([]string{"--no-defaults", "-uroot", "-h" + host, "-P" + port, login.DBName}, args...)...)
}

// restoreFrom restores a dump of source, which it makes with args.
func (b *bank) restoreFrom(source *bank, args ...string) {
	b.Helper()
	b.runMySQLTool("", (&bank{b.T, source.database, source.fence}).runMySQLTool("dump", nil, args...))
}

// wantWholeInMySQL checks the protection of the accounts, and adds the account id to them.
func (b *bank) wantWholeInMySQL(id int) {
	b.Helper()
	b.wantInsertNoticed("accounts", id)
	wantRefusal(b, b.unfenced(fmt.Sprint("UPDATE accounts SET balance = 1 WHERE id = ", id)), "needs the lock")
	h := &accountHolder{bank: b, id: id, token: 35}
	b.wantAdmitted(h.run(h.upsert()))
}

func TestMySQLDumps(t *testing.T) {
	t.Parallel()
	source := newMySQLBank(t)
	source.exec(t, "CREATE TABLE users (id INT PRIMARY KEY)", "INSERT INTO users VALUES (42)") // is dumped after the fence's tables
	source.protect(sqlfence.Protection{Table: "users", Guard: "users/", Column: "id"})
	source.wantAdmitted(source.do(33, debit))
	without := "--ignore-table=" + source.login(t).DBName + "."

	for _, c := range []struct {
		name   string
		dumps  [][]string // restored in turn, into an empty database
		advice string     // to holders, if the fence is incomplete
	}{
		{"all", [][]string{{"--routines"}}, ""},
		{"all without routines", [][]string{nil}, "fencelock sql"},
		{"one table", [][]string{{"accounts"}}, "fencelock sql"},
		{"all but the protections", [][]string{{"--routines", without + "fencelock_protection"}}, "--protect"},
		{"schema", [][]string{{"--routines", "--no-data"}}, "--protect"},
		{"schema and then data", [][]string{{"--routines", "--no-data"}, {"--no-create-info", "--skip-triggers"}}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := &bank{t, open(t, sqlfence.MySQL), newFence(t, sqlfence.Config{Dialect: sqlfence.MySQL})}
			b.asRoot(t).exec(t, "GRANT ALL ON * TO "+source.login(t).User) // a dump keeps the definers
			for _, args := range c.dumps {
				b.restoreFrom(source, args...)
			}
			b.wantAdmitted(b.unfenced(insertAccount(44, 1), "UPDATE accounts SET note = 1"))

			if c.advice != "" {
				if err := b.do(34); !strings.Contains(fmt.Sprint(err), c.advice) {
					t.Errorf("a holder: got %v, want the advice %q", err, c.advice)
				}
				require.NoError(t, b.fence.Install(t.Context(), b)) // even without Protect
			}
			b.wantWholeInMySQL(45)
		})
	}
}

func TestMySQLDumpOfATableInItsOwnDatabase(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.restoreFrom(b, "accounts")
	b.wantWholeInMySQL(44)

	// The dump brings back a protection that has changed since.
	dump := b.runMySQLTool("dump", nil, "accounts")
	b.protect(sqlfence.Protection{Table: "accounts", Guard: "ledger"})
	b.runMySQLTool("", dump)
	b.wantWholeInMySQL(45)

	b.protect(balances())
	b.SetMaxIdleConns(0) // the restored row must not name the connection that passes
	for _, table := range []string{"accounts", "fencelock_fence"} {
		b.restoreFrom(b, "--skip-triggers", table)
		wantCode(t, table+" without triggers", b.do(33), "FL007")
		b.wantAdmitted(errors.Join(b.fence.Install(t.Context(), b), b.fence.Protect(t.Context(), b, balances()), b.do(33, debit)))
	}

	// The installation has rows of its own.
	dump = b.runMySQLTool("dump", nil, "--no-create-info", "--skip-triggers", "--replace")
	b.exec(t, "TRUNCATE accounts", "TRUNCATE fencelock_fence")
	b.runMySQLTool("", dump)
	b.wantWholeInMySQL(46)
}
