package sqlfence_test

// The dialect MySQL is tested in MariaDB, or in MySQL itself if servers.WantMySQL says so.

import (
	"cmp"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// The privileges that docs/guides/sql.md lists.
const (
	holderPrivileges    = "EXECUTE, SELECT, INSERT, UPDATE"
	prunerPrivileges    = holderPrivileges + ", DELETE"
	installerPrivileges = prunerPrivileges + ", CREATE, CREATE ROUTINE, ALTER ROUTINE, TRIGGER, LOCK TABLES"
)

// byServer chooses between what is right for MariaDB and for MySQL.
func byServer[T any](forMariaDB, forMySQL T) T {
	if servers.WantMySQL() {
		return forMySQL
	}
	return forMariaDB
}

// openMySQL returns a fresh database, as a user who has all privileges in it, and may create triggers.
func openMySQL(t testing.TB) *database {
	t.Helper()
	return connect(t, sqlfence.MySQL, byServer(servers.MariaDB, servers.MySQL)(t)).createInstaller(t, "owner", "ALL")
}

// login returns the settings of a connection to MariaDB or MySQL.
func (db *database) login(t testing.TB) *mysql.Config {
	t.Helper()
	config, err := mysql.ParseDSN(db.dsn)
	require.NoError(t, err)
	return config
}

// asRoot connects to the same database as root.
func (db *database) asRoot(t testing.TB) *database {
	t.Helper()
	config := db.login(t)
	config.User, config.Passwd = "root", ""
	return connect(t, db.dialect, config.FormatDSN())
}

// createUser creates a user with a password and with privileges in this database, and connects as that user.
func (db *database) createUser(t testing.TB, name, privileges string) *database {
	t.Helper()
	root := db.asRoot(t)
	config := db.login(t)
	config.User, config.Passwd = name+"_"+config.DBName, "secret" // users belong to the whole server
	root.exec(t, "CREATE USER "+config.User+" IDENTIFIED BY 'secret'", "GRANT "+privileges+" ON * TO "+config.User)
	t.Cleanup(func() { root.exec(t, "DROP USER "+config.User) })
	return connect(t, db.dialect, config.FormatDSN())
}

// createInstaller is createUser for a user who creates triggers. That takes SUPER where the binary log is on, as it is in MySQL.
func (db *database) createInstaller(t testing.TB, name, privileges string) *database {
	t.Helper()
	user := db.createUser(t, name, privileges)
	if servers.WantMySQL() {
		user.grantOnServer(t, "SUPER")
	}
	return user
}

// grantOnServer gives db's user a global privilege. Open connections may not get it.
func (db *database) grantOnServer(t testing.TB, privilege string) {
	t.Helper()
	db.asRoot(t).exec(t, "GRANT "+privilege+" ON *.* TO "+db.login(t).User)
}

// statusQuery returns the query for one of the server's counters.
func statusQuery(name string) string {
	schema := byServer("information_schema", "performance_schema")
	return "SELECT variable_value FROM " + schema + ".global_status WHERE variable_name = '" + name + "'"
}

// The other tests would prove less if the server or the user were not what they claim to be.
func TestMySQLHasItsDefaults(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	version := db.value(t, "SELECT VERSION()")
	t.Log("the server is", version)
	if strings.Contains(version, "MariaDB") == servers.WantMySQL() {
		t.Fatalf("got %s, want %s", version, byServer("MariaDB", "MySQL"))
	}

	const query = "SELECT CONCAT_WS(' ', @@log_bin + 0, @@log_bin_trust_function_creators + 0, plugin) FROM mysql.user WHERE user = "
	got := db.asRoot(t).value(t, query+"'"+db.login(t).User+"'")
	if want := byServer("0 0 mysql_native_password", "1 0 caching_sha2_password"); got != want {
		t.Errorf("binary log, trust in trigger creators, and authentication: got %q, want %q", got, want)
	}
}

// Each of three users does its part with no more than the privileges that the guide lists.
func TestMySQLWithTheListedPrivileges(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.MySQL)
	db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)", "INSERT INTO accounts VALUES (42, 100), (43, 100)")
	f := newFence(t, sqlfence.Config{Dialect: db.dialect})

	installer := db.createInstaller(t, "installer", installerPrivileges)
	require.NoError(t, f.Install(t.Context(), installer))
	statements, err := f.InstallSQL()
	require.NoError(t, err)
	installer.exec(t, statements...)
	require.NoError(t, f.Protect(t.Context(), installer, accounts()))

	holder := &bank{t, db.createUser(t, "holder", holderPrivileges), f}
	holder.wantRefused("without the fence", holder.unfenced(debit))
	stalled := holder.stall(t, f, 33)
	require.NoError(t, f.Do(asBoundedHolder(t, 34), holder, guard, execAll(debit)))
	if stalled.Commit() == nil {
		t.Error("the stalled holder has committed")
	}

	if f.Prune(t.Context(), holder, "", 35) == nil {
		t.Error("a holder has deleted a fence")
	}
	require.NoError(t, f.Prune(t.Context(), db.createUser(t, "pruner", prunerPrivileges), "", 35))
	if err := holder.do(34, debit); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("below the floor: got %v, want ErrStale", err)
	}
	if got, want := holder.sum(), "190 of 2"; got != want {
		t.Errorf("the accounts hold %s, want %s", got, want)
	}
}

// Without SUPER, MySQL refuses the triggers. The half-installed fence admits nobody.
func TestMySQLInstallationWithoutSuper(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	f := newFence(t, sqlfence.Config{Dialect: db.dialect})
	installer := db.createUser(t, "installer", installerPrivileges)
	err := f.Install(t.Context(), installer)
	if !servers.WantMySQL() { // MariaDB has no binary log by default
		require.NoError(t, err)
		return
	}
	if err == nil || !strings.Contains(err.Error(), "log_bin_trust_function_creators") {
		t.Errorf("got %v, want an error that names the setting", err)
	}

	if err := f.Do(asHolder(t, 33), db, guard, execAll()); err == nil || !strings.Contains(err.Error(), "Fence.Install") {
		t.Errorf("got %v, want an error that names Install", err)
	}

	require.NoError(t, f.Install(t.Context(), db))
	require.NoError(t, f.Do(asHolder(t, 33), db, guard, execAll()))
}

// Without SUPER, MySQL would let a user drop the old triggers, and then refuse the new ones.
func TestMySQLProtectionWithoutSuper(t *testing.T) {
	b := newBank(t, sqlfence.MySQL)
	whole := sqlfence.Protection{Table: "accounts", Guard: guard}
	err := b.fence.Protect(t.Context(), b.createUser(t, "installer", installerPrivileges), whole)
	if (err != nil) != servers.WantMySQL() {
		t.Errorf("got %v, want an error: %v", err, servers.WantMySQL())
	}
	b.wantRefused("an insert", b.unfenced("INSERT INTO accounts VALUES (44, 1)"))
	b.wantRefused("an update", b.unfenced(debit))
}

// In MySQL, Protect waits for a stalled holder, and the successor waits behind it.
func TestMySQLProtectDoesNotShieldAStalledHolder(t *testing.T) {
	t.Parallel()
	b := newBank(t, sqlfence.MySQL)
	stalled := b.stall(t, b.fence, 33)
	protected := make(chan error, 1)
	go func() { protected <- b.fence.Protect(asBoundedHolder(t, 1), b, balances()) }()
	const waiters = "SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE '%metadata lock'"
	require.Eventually(t, time.Minute, 20*time.Millisecond, "Protect to wait or to end", func() bool {
		return len(protected) > 0 || b.database.value(t, waiters) != "0"
	})

	require.NoError(t, b.fence.Do(asBoundedHolder(t, 34), b, guard, execAll()))
	if err := <-protected; err != nil && !strings.Contains(err.Error(), "Lock wait timeout") {
		t.Errorf("got %v, want Protect to succeed or to give up waiting", err)
	}
	if stalled.Commit() == nil {
		t.Error("the stalled holder has committed")
	}
	b.wantRefused("afterwards", b.unfenced(debit))
}

// Replicas start one after the other, while another one works.
func TestMySQLInstallDisturbsNoCall(t *testing.T) {
	db := open(t, sqlfence.MySQL)
	f := db.fence(t, sqlfence.Config{})
	installed := make(chan error, 1)
	go func() {
		var err error
		for range 10 {
			err = cmp.Or(err, f.Install(t.Context(), db))
		}
		installed <- err
	}()

	var err error
	for err == nil && len(installed) == 0 {
		err = db.runWithAdvance(asHolder(t, 33), f, []string{guard}, execAll())
	}
	require.NoError(t, errors.Join(err, <-installed))
}
