package sqlfence_test

// These tests cover the sessions in which a table is protected in MariaDB and MySQL: their roles, their settings, and their early end.

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// newUnfencedBank returns accounts 42 and 43 in a database that has no fence yet.
func newUnfencedBank(t *testing.T) *bank {
	t.Helper()
	db := open(t, sqlfence.MySQL)
	db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT, note INT)",
		"INSERT INTO accounts (id, balance) VALUES (42, 100), (43, 100)")
	return &bank{t, db, newFence(t, sqlfence.Config{Dialect: db.dialect})}
}

// runScript runs what "fencelock sql mysql --protect" prints, and stops at the first error. The pool must have only one connection.
func (b *bank) runScript(db *database, p sqlfence.Protection) error {
	b.Helper()
	for _, statement := range append(require.Must(b.fence.InstallSQL())(b), require.Must(b.fence.ProtectSQL(p))(b)...) {
		if _, err := db.Exec(statement); err != nil {
			return err
		}
	}
	return nil
}

// A trigger has none of its creator's roles in MariaDB, and only the default ones in MySQL.
func TestMySQLPrivilegesOfARole(t *testing.T) {
	t.Parallel()
	b := newUnfencedBank(t)
	root, user := b.asRoot(t), b.createInstaller(t, "deployer", holderPrivileges)
	name, role := user.login(t).User, "role_"+b.login(t).DBName
	root.exec(t, "CREATE ROLE "+role, "GRANT ALL ON * TO "+role, "GRANT "+role+" TO "+name)
	t.Cleanup(func() { root.exec(t, "DROP ROLE "+role) })
	user.SetMaxOpenConns(1)
	wantRefused := func(what string, err error) {
		t.Helper()
		if !strings.Contains(fmt.Sprint(err), "without your role") {
			t.Errorf("%s: got %v, want an error about the role", what, err)
		}
	}

	user.exec(t, "SET ROLE "+role)
	wantRefused("the installation", b.runScript(user, balances()))
	if got := b.database.value(t, "SHOW TABLES LIKE 'fencelock%'"); got != "" {
		t.Errorf("the refused installation has created %s", got)
	}
	if got := user.value(t, "SELECT CURRENT_ROLE()"); !strings.Contains(got, role) {
		t.Errorf("after the refusal: got the role %q, want %s", got, role)
	}

	require.NoError(t, b.fence.Install(t.Context(), b))
	wantRefused("Protect", b.fence.Protect(t.Context(), user, balances()))
	b.wantAdmitted(b.unfenced(debit))

	user.exec(t, "SET ROLE "+role)
	root.exec(t, "REVOKE ALL ON * FROM "+role, "GRANT SELECT ON * TO "+role)
	require.NoError(t, b.fence.Install(t.Context(), user)) // as a holder does when it starts

	root.exec(t, "GRANT ALL ON * TO "+role, byServer("GRANT DELETE, TRIGGER ON * TO "+name, "SET DEFAULT ROLE "+role+" TO "+name))
	user.exec(t, "SET ROLE "+role)
	require.NoError(t, b.runScript(user, balances()))
	b.wantAdmitted(errors.Join(b.unfenced(insertAccount(44, 1), "UPDATE accounts SET note = 1"), b.do(33, debit)))
}

func TestMySQLProtectionIgnoresTheSessionsSettings(t *testing.T) {
	t.Parallel()
	b := newUnfencedBank(t)
	mode := "ANSI,TRADITIONAL,NO_BACKSLASH_ESCAPES,HIGH_NOT_PRECEDENCE" + byServer(",ORACLE,EMPTY_STRING_IS_NULL", "")
	odd := connect(t, b.dialect, b.dsn)
	odd.SetMaxOpenConns(1)
	odd.exec(t, "SET NAMES latin1",
		"SET sql_safe_updates = 1, sql_select_limit = 1000, max_join_size = 1000000, autocommit = 0, sql_mode = '"+mode+"'")
	before := odd.value(t, "SELECT @@sql_mode")

	p := balances()
	p.Guard = "счета/"
	require.NoError(t, b.runScript(odd, p))
	if got := odd.value(t, "SELECT @@sql_mode"); got != before {
		t.Errorf("got the mode %s, want %s", got, before)
	}

	lock := fmt.Sprintf("x'%x', 33", "счета/42")
	odd.exec(t, insertAccount(44, 1), "CALL fencelock_pass("+lock+", ' ', TRUE)", "DELETE FROM accounts WHERE id = 42",
		insertAccount(42, 100), "CALL fencelock_leave("+lock+")", "COMMIT")
	wantRefusal(t, b.unfenced(debit), "счета/42")
	ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: "счета/42", Token: 34})
	b.wantAdmitted(b.fence.Do(ctx, b, "счета/42", execAll(debit)))

	odd.exec(t, require.Must(b.fence.UnprotectSQL("accounts"))(t)...)
	b.wantAdmitted(errors.Join(b.unfenced(debit), b.fence.Do(ctx, b, "счета/42", execAll())))
}

// MySQL has to drop a trigger before it creates it anew.
func TestMySQLProtectionThatBreaksOff(t *testing.T) {
	if !servers.WantMySQL() {
		t.Skip("MariaDB replaces a trigger in one statement")
	}
	t.Parallel()
	b := newMySQLBank(t)
	statements := require.Must(b.fence.ProtectSQL(balances()))(t)
	for i, statement := range statements {
		if !strings.HasPrefix(statement, "/*!80000 DROP TRIGGER") {
			continue
		}
		installer := connect(t, b.dialect, b.dsn)
		installer.SetMaxOpenConns(1)
		installer.exec(t, statements[:i+1]...)
		require.NoError(t, installer.Close())

		b.wantRefused("an update after "+statement, b.unfenced(debit))
		b.wantRefused("a delete after "+statement, b.unfenced("DELETE FROM accounts"))
		wantCode(t, "an insert after "+statement, b.unfenced(insertAccount(44, 1)), "FL007")
		b.protect(balances())
	}
	b.wantInsertNoticed("accounts", 44)
}

func TestMySQLInstallationInABinarySession(t *testing.T) {
	t.Parallel()
	b := newUnfencedBank(t)
	binary := connect(t, b.dialect, b.dsn)
	binary.SetMaxOpenConns(1)
	binary.exec(t, "SET NAMES binary")

	require.NoError(t, b.runScript(binary, balances()))
	b.wantRefused("an update without the lock", b.unfenced(debit))
	b.wantAdmitted(errors.Join(b.unfenced(insertAccount(44, 1)), b.do(33, debit)))
}

// Everybody who uses the table queues behind a statement that waits to change its triggers.
func TestMySQLProtectGivesUpOnAnOpenTransaction(t *testing.T) {
	t.Parallel()
	b := newUnfencedBank(t)
	require.NoError(t, b.fence.Install(t.Context(), b))
	reader := b.begin(t, sql.LevelDefault)
	require.Must(reader.Exec("SELECT * FROM accounts"))(t)

	installer := connect(t, b.dialect, b.dsn)
	installer.SetMaxOpenConns(1)
	const settings = "SELECT CONCAT(@@lock_wait_timeout, @@sql_mode)"
	before := installer.value(t, settings)
	if err := b.fence.Protect(asBoundedHolder(t, 1), installer, balances()); !strings.Contains(fmt.Sprint(err), "Lock wait timeout") {
		t.Errorf("got %v, want a lock wait timeout", err)
	}
	if got := installer.value(t, settings); got != before {
		t.Errorf("the pool's connection has the settings %s, want %s", got, before)
	}
	b.wantAdmitted(b.unfenced(debit))
}
