package sqlfence_test

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// runTool runs a database's program with an input, and returns its output.
func runTool(t *testing.T, input []byte, program string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v: %s", filepath.Base(program), args, err, &stderr)
	}
	return out
}

// dumpFormat is one of pg_dump's formats.
type dumpFormat string

// copy dumps one bank with pg_dump's flags, and restores that into another. Any error fails the test.
func (format dumpFormat) copy(from, to *bank, flags ...string) {
	to.Helper()
	bin := filepath.Dir(servers.Psql(to))
	dump := runTool(to.T, nil, filepath.Join(bin, "pg_dump"), append(flags, "--format", string(format), from.dsn)...)
	clean := slices.Contains(flags, "--clean")
	if clean && to.database.value(to, "SELECT to_regclass('accounts_all') IS NOT NULL") == "true" {
		to.exec(to, "DROP TABLE accounts") // with or without a fence, --clean fails to drop a partition's primary key
	}
	if format == "plain" {
		runTool(to.T, dump, servers.Psql(to), "-X", "-1", "-v", "ON_ERROR_STOP=1", to.dsn)
		return
	}

	args := []string{"--single-transaction", "--dbname", to.dsn}
	if clean {
		args = append(args, "--clean", "--if-exists")
	}
	runTool(to.T, dump, filepath.Join(bin, "pg_restore"), args...)
}

// elsewhere returns a bank in an empty PostgreSQL database.
func (b *bank) elsewhere() *bank {
	return &bank{b.T, connect(b, b.dialect, servers.Postgres(b)), b.fence}
}

func (b *bank) install() {
	b.Helper()
	require.NoError(b, b.fence.Install(b.Context(), b))
}

// wantWhole checks every part of the protection of a keyed bank in PostgreSQL.
func (b *bank) wantWhole() {
	b.Helper()
	token := b.startOver()
	b.wantInsertKept(token, func() error { return b.unfenced(openAccount) })
	wantRefusal(b.T, b.unfenced(debit), "needs the lock")
	b.wantAdmitted(b.unfenced("UPDATE accounts SET note = 'free'"))
	b.wantRetired(b.do(token, debit))

	token = b.startOver()
	b.wantRetired(b.fence.Do(asHolder(b, token), b, guard, func(tx *sql.Tx) error {
		b.exec(b, openAccount)
		return execAll(b.saveTen())(tx)
	}))
	b.wantReloadKept("TRUNCATE accounts", openAccount)
}

// restores are the usual ways to use pg_dump. Each gets a keyed bank with one account, whose holder has the token 33.
var restores = map[string]func(b *bank, format dumpFormat){
	"one table over itself": func(b *bank, format dumpFormat) {
		format.copy(b, b, "--clean", "--if-exists", "--table", "accounts*")
		b.wantRetired(b.do(33, debit))
		b.wantAdmitted(b.do(34, debit))
		b.install()
		b.protect(balances())
		b.wantAdmitted(b.do(34, debit))

		format.copy(b, b, "--clean", "--if-exists", "--table", "accounts*")
		b.wantWhole()
	},
	"one table beside another fence": func(b *bank, format dumpFormat) {
		restored := b.elsewhere()
		restored.install()
		format.copy(b, restored, "--table", "accounts*")
		wantMessage(b.T, restored.do(34, debit), "--protect public.accounts")

		restored.wantAdmitted(restored.do(34, findAccount))
		restored.protect(balances())
		restored.wantRetired(restored.do(34, debit)) // it has read a table that no pass had looked into
		restored.wantWhole()
	},
	"all but the table": func(b *bank, format dumpFormat) {
		restored := b.elsewhere()
		format.copy(b, restored, "--exclude-table", "accounts*")
		restored.wantRetired(restored.do(32))
		restored.wantAdmitted(restored.do(34))

		format.copy(b, restored, "--table", "accounts*")
		restored.wantWhole()
	},
	"all but another table, over itself": func(b *bank, format dumpFormat) {
		format.copy(b, b, "--clean", "--if-exists", "--exclude-table", "records")
		b.wantRetired(b.do(32))
		b.wantWhole()
	},
	"all but the fence, over itself": func(b *bank, format dumpFormat) {
		format.copy(b, b, "--clean", "--if-exists", "--exclude-schema", "fencelock")
		b.wantRetired(b.do(33, debit))
		b.wantWhole()
	},
	"the schema": func(b *bank, format dumpFormat) {
		format.copy(b, b, "--clean", "--if-exists", "--schema-only")
		wantCode(b, "before the installation", b.do(34), "FL007")
		b.install()
		b.wantWhole()
	},
	"the schema, then the data": func(b *bank, format dumpFormat) {
		restored := b.elsewhere()
		format.copy(b, restored, "--schema-only")
		format.copy(b, restored, "--data-only")
		restored.wantAccount("100")
		restored.wantRetired(restored.do(32))
		restored.wantWhole()
	},
	"the data, after an installation": func(b *bank, format dumpFormat) {
		b.createRole(b.T, "teller", "")
		require.NoError(b, b.fence.Install(b.Context(), b, sqlfence.Grant{Role: "teller"}))
		restored := b.elsewhere()
		b.Cleanup(func() { restored.exec(b, "DROP OWNED BY teller") })
		format.copy(b, restored, "--schema-only")
		require.NoError(b, b.fence.Install(b.Context(), restored, sqlfence.Grant{Role: "teller"}))

		format.copy(b, restored, "--data-only")
		restored.wantAccount("100")
		restored.wantRetired(restored.do(32))
		restored.wantWhole()
	},
	"a table that was renamed": func(b *bank, format dumpFormat) {
		b.exec(b, "ALTER TABLE accounts RENAME TO ledger")
		b.wantAdmitted(b.do(33, "UPDATE ledger SET balance = 1"))
		restored := b.elsewhere()
		format.copy(b, restored)
		wantMessage(b.T, restored.do(34, "UPDATE ledger SET balance = 2"), "--protect public.ledger")

		restored.install()
		restored.exec(b, "ALTER TABLE ledger RENAME TO accounts")
		restored.wantWhole()
	},
}

func testRestore(t *testing.T, name string, format dumpFormat, schema ...string) {
	b := newKeyedBank(t, append(schema, openAccount)...)
	b.wantAdmitted(b.do(33, findAccount))
	restores[name](b, format)
}

// The tag "release" has every restore, with both formats and other kinds of tables.
func TestRestoresOfPostgreSQL(t *testing.T) {
	for _, name := range []string{"one table over itself", "one table beside another fence", "the data, after an installation"} {
		t.Run(name, func(t *testing.T) { testRestore(t, name, "plain", keyedAccounts) })
	}
}

// The fence's owner looks for the row on the holder's behalf, and has to find the restored table too.
func TestRestoredTableWithRowLevelSecurity(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "ALTER TABLE accounts ENABLE ROW LEVEL SECURITY",
		"CREATE POLICY everybody ON accounts USING (true)", "GRANT ALL ON accounts TO PUBLIC")
	holder := &bank{t, b.createRole(t, "subtenant", ""), b.fence}
	require.NoError(t, b.fence.Install(t.Context(), b, sqlfence.Grant{Role: "subtenant"}))

	dumpFormat("custom").copy(b, b, "--clean", "--table", "accounts")
	holder.wantInsertKept(b.startOver(), func() error { return b.unfenced(openAccount) })
}

// The script of "fencelock sql" installs the fence too, and the guide runs it in one transaction.
func TestFailedProtectionLeavesNothingInPostgreSQL(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := newFence(t, sqlfence.Config{Dialect: db.dialect})
	installation, err1 := f.InstallSQL()
	protection, err2 := f.ProtectSQL(sqlfence.Protection{Table: "records", Guard: "records/", Column: "misspelled"})
	require.NoError(t, errors.Join(err1, err2))

	psql := exec.CommandContext(t.Context(), servers.Psql(t), "-X", "-q", "-1", "-v", "ON_ERROR_STOP=1", db.dsn)
	psql.Stdin = strings.NewReader(strings.Join(append(installation, protection...), ";\n") + ";\n")
	out, err := psql.CombinedOutput()
	wantMessage(t, fmt.Errorf("%w: %s", err, out), "no column misspelled")
	if db.value(t, "SELECT to_regnamespace('fencelock') IS NULL") != "true" {
		t.Error("the fence has been installed")
	}
}
