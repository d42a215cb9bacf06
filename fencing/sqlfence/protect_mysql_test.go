package sqlfence_test

// These tests cover what can get around triggers in MariaDB and MySQL: handlers, cascades, and copies of a table.

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// swallow runs a write without the lock in a stored function that ignores errors.
func (b *bank) swallow(write string) {
	b.Helper()
	b.exec(b, "CREATE FUNCTION swallow() RETURNS INT DETERMINISTIC BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "+
		write+"; RETURN 1; END", "DO swallow()", "DROP FUNCTION swallow")
}

func (b *bank) recreate(columns string) {
	b.Helper()
	b.exec(b, "DROP TABLE accounts", "CREATE TABLE accounts (balance INT, note INT, "+columns+")",
		"INSERT INTO accounts (id, balance) VALUES (42, 100), (43, 100)")
}

func TestMySQLRefusedWriteDoesNotStay(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	for _, c := range []struct {
		columns, column string
		only            []string
	}{
		{"id INT PRIMARY KEY", "id", []string{"balance"}},
		{"id INT NOT NULL UNIQUE", "id", nil},
		{"id INT", "", nil},
		{"id INT PRIMARY KEY", "", nil},
		{"id INT PRIMARY KEY, lock_id INT GENERATED ALWAYS AS (id) STORED", "lock_id", []string{"balance"}},
	} {
		b.recreate(c.columns)
		p := sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: c.column, Only: c.only}
		if c.column == "" {
			p.Guard = guard
		}
		b.protect(p)

		writes := []string{debit, "UPDATE accounts SET id = 44 WHERE id = 42", "DELETE FROM accounts",
			"REPLACE INTO accounts (id, balance) VALUES (42, 0)", insertAccount(42, 0) + " ON DUPLICATE KEY UPDATE balance = 0"}
		if c.columns != "id INT PRIMARY KEY" || c.column == "" {
			writes = append(writes, insertAccount(44, 1), insertAccount(44, 1)+" ON DUPLICATE KEY UPDATE balance = 0")
		}
		for _, write := range writes {
			b.swallow(write)
			if got, want := b.value(t, "SELECT GROUP_CONCAT(id, ':', balance ORDER BY id)"), "42:100,43:100"; got != want {
				t.Fatalf("%s, %s: got the accounts %s, want %s", c.columns, write, got, want)
			}
		}
		b.wantAdmitted(b.do(33, debit, "DELETE FROM accounts WHERE id = 42", insertAccount(42, 100),
			"REPLACE INTO accounts (id, balance) VALUES (42, 0)", insertAccount(42, 0)+" ON DUPLICATE KEY UPDATE balance = 1"))
	}

	b.exec(t, "CREATE TABLE orders (id INT)", "CREATE TRIGGER charge AFTER INSERT ON orders FOR EACH ROW "+
		"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; DELETE FROM accounts; END", "INSERT INTO orders VALUES (1)")
	if got := b.value(t, "SELECT COUNT(*)"); got != "2" {
		t.Errorf("after a trigger has ignored the refusal: got %s accounts, want 2", got)
	}
}

// The table's key says nothing about the lock, so an upsert may run into any row.
func TestMySQLRefusedInsertOfAChildDoesNotStay(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.exec(t, "CREATE TABLE bookings (id INT PRIMARY KEY AUTO_INCREMENT, account INT, note LONGBLOB)",
		"INSERT INTO bookings VALUES (1, 42, '')")
	b.protect(sqlfence.Protection{Table: "bookings", Guard: "accounts/", Column: "account", Only: []string{"id"}})

	for _, write := range []string{"INSERT INTO bookings (account) VALUES (42)", "insert bookings SET id = 7, account = 44",
		"REPLACE INTO bookings (account) SELECT id FROM accounts", "INSERT IGNORE INTO bookings (account) VALUES (42)",
		"INSERT INTO bookings (account) VALUES (42) ON DUPLICATE KEY UPDATE note = 'b'",
		"INSERT INTO bookings (account, note) VALUES (42, '" + strings.Repeat("a", 20_000) + "')"} {
		b.swallow(write)
		if got := b.database.value(t, "SELECT COUNT(*) FROM bookings"); got != "1" {
			t.Fatalf("%s: got %s bookings, want 1", write, got)
		}
	}
	wantRefusal(t, b.unfenced("INSERT IGNORE INTO bookings VALUES (1, 42, '')"), guard) // although it would add no row
	b.wantAdmitted(b.do(33, "INSERT INTO bookings (account) VALUES (42)"))
}

func TestMySQLEarlyCheckAdmitsCorrectWrites(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	p := balances()
	p.Column = "lock_id"
	b.recreate("id INT PRIMARY KEY, lock_id INT GENERATED ALWAYS AS (id) STORED")
	b.protect(p)
	b.wantAdmitted(b.unfenced("UPDATE accounts SET note = id"))

	for _, chosen := range []string{"DEFAULT 42", "DEFAULT (6 * 7)"} {
		b.recreate("id INT " + chosen)
		b.protect(balances())
		b.wantAdmitted(b.do(33, "INSERT INTO accounts (balance) VALUES (0)"))
	}

	// The user's triggers choose the lock and undo a change. Protect moves ours behind them.
	b.exec(t, "CREATE TRIGGER choose BEFORE INSERT ON accounts FOR EACH ROW SET NEW.id = 42",
		"CREATE TRIGGER freeze BEFORE UPDATE ON accounts FOR EACH ROW SET NEW.balance = IF(NEW.balance < 0, OLD.balance, NEW.balance)")
	b.protect(balances())
	b.wantAdmitted(b.do(33, "INSERT INTO accounts (id, balance) VALUES (44, 0)"))
	b.wantAdmitted(b.unfenced("UPDATE accounts SET balance = -1"))
	b.swallow(debit)
	if got, want := b.sum(), "200 of 4"; got != want {
		t.Errorf("the accounts hold %s, want %s", got, want)
	}
}

func TestMySQLRefusesCascades(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.exec(t, "CREATE TABLE users (id INT PRIMARY KEY)")
	b.recreate("id INT PRIMARY KEY, owner INT, twice INT AS (2 * owner) VIRTUAL, more INT AS (twice + 1) VIRTUAL")

	for _, c := range []struct {
		action, only string
		freeDeletes  bool
		cure         string
	}{
		{"ON DELETE RESTRICT", "", false, ""},
		{"ON DELETE CASCADE", "balance", false, "--free-deletes"},
		{"ON DELETE CASCADE", "", true, ""},
		{"ON DELETE SET NULL", "", true, "--only"},
		{"ON DELETE SET NULL", "balance", false, ""},
		{"ON UPDATE CASCADE", "balance", false, ""},
		{"ON UPDATE CASCADE", "OWNER", false, "--only"},
		{"ON UPDATE SET NULL", "more", false, "--only"},
	} {
		p := accounts()
		p.Only, p.FreeDeletes = strings.Fields(c.only), c.freeDeletes
		b.protect(p)
		b.exec(t, "ALTER TABLE accounts ADD CONSTRAINT owned FOREIGN KEY (owner) REFERENCES users (id) "+c.action)

		err := b.fence.Protect(t.Context(), b, p) // its triggers are in place already
		if c.cure == "" {
			b.wantAdmitted(err)
		} else if text := fmt.Sprint(err); !errors.Is(err, errors.ErrUnsupported) ||
			!strings.Contains(text, "foreign key owned") || !strings.Contains(text, c.cure) {
			t.Errorf("%+v: got %v, want ErrUnsupported with the constraint and the cure", c, err)
		}
		b.exec(t, "ALTER TABLE accounts DROP FOREIGN KEY owned")
	}

	// A cascade from a protected table changes nothing in it.
	b.exec(t, "CREATE TABLE notes (account INT, FOREIGN KEY (account) REFERENCES accounts (id) ON DELETE CASCADE)")
	b.protect(accounts())
}

func TestMySQLNoticesACopyWithoutTriggers(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	holder := &bank{t, b.createUser(t, "holder", holderPrivileges), b.fence} // sees no triggers
	replace := func() {
		b.exec(t, "CREATE TABLE copy LIKE accounts", "INSERT INTO copy SELECT * FROM accounts",
			"RENAME TABLE accounts TO retired, copy TO accounts")
	}
	b.wantAdmitted(holder.do(33, debit))

	replace()
	err := holder.do(33, debit)
	wantCode(t, "after the copy", err, "FL007")
	if text := fmt.Sprint(err); !strings.Contains(text, "accounts has") || !strings.Contains(text, "--protect again, or --unprotect") {
		t.Errorf("got %v, want the table and the cures", err)
	}
	other := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: "jobs/42", Token: 33})
	b.wantAdmitted(b.fence.Do(other, holder, "jobs/42", execAll()))

	if err := b.fence.Protect(t.Context(), b, balances()); !strings.Contains(fmt.Sprint(err), "moved to retired") {
		t.Errorf("got %v, want an error that names the old table", err)
	}
	b.exec(t, "DROP TABLE retired")
	b.protect(balances())
	b.wantAdmitted(holder.do(33, debit))

	replace()
	b.wantAdmitted(errors.Join(b.fence.Unprotect(t.Context(), b, "accounts"), holder.do(33, debit)))
	b.protect(balances())
	b.exec(t, "DROP TABLE accounts")
	b.wantAdmitted(holder.do(33))
}

// awaitRemembered passes the fence until the pool's only connection remembers the table's triggers, as it does in MariaDB.
func (b *bank) awaitRemembered() {
	b.Helper()
	require.Eventually(b, time.Minute, 100*time.Millisecond, "the connection to remember the table", func() bool {
		b.wantAdmitted(b.do(33))
		return servers.WantMySQL() || b.database.value(b, "SELECT COALESCE(@fencelock_inspected, '')") != ""
	})
}

func TestMySQLNoticesACopyOfAnOldTable(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.exec(t, "CREATE TABLE copy LIKE accounts")
	b.SetMaxOpenConns(1)
	b.awaitRemembered()
	b.wantAdmitted(b.do(33, debit))

	b.exec(t, "RENAME TABLE accounts TO retired, copy TO accounts")
	wantCode(t, "after the copy", b.do(33), "FL007")
}

// Each database has its own fence, and a protected table accepts only that of its own.
func TestMySQLProtectedTableIgnoresTheFencesOfOtherDatabases(t *testing.T) {
	t.Parallel()
	b, elsewhere := newMySQLBank(t), newMySQLBank(t)
	write := strings.Replace(debit, "accounts", b.login(t).DBName+".accounts", 1)
	b.wantRefused("behind another fence", b.fence.Do(asHolder(t, 33), elsewhere.asRoot(t), guard, execAll(write)))
}

// The triggers go by the key that Protect has found.
func TestMySQLNoticesAnotherPrimaryKey(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	b.SetMaxOpenConns(1)
	b.awaitRemembered()

	b.exec(t, "ALTER TABLE accounts DROP PRIMARY KEY, ADD PRIMARY KEY (id, balance)")
	wantCode(t, "after the change", b.do(33), "FL007")
	b.protect(balances())
	wantRefusal(t, b.unfenced(insertAccount(42, 1)), guard)
	b.wantAdmitted(b.do(33, insertAccount(42, 1)))
}

// The trigger that reports inserts runs as the user who created it.
func TestMySQLProtectionNeedsDelete(t *testing.T) {
	t.Parallel()
	b := newMySQLBank(t)
	installer := b.createInstaller(t, "installer", strings.Replace(installerPrivileges, ", DELETE", "", 1))
	if err := b.fence.Protect(t.Context(), installer, accounts()); !strings.Contains(fmt.Sprint(err), "DELETE command denied") {
		t.Errorf("got %v, want an error that names the privilege", err)
	}
	b.wantAdmitted(b.unfenced(insertAccount(44, 1)))
}
