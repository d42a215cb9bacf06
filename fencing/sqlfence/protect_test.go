package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// bank is a protected table of accounts: row 42 is guarded by "accounts/42". The table has no primary key,
// so that inserts need the lock, too.
type bank struct {
	*testing.T
	*database
	fence *sqlfence.Fence
}

func accounts() sqlfence.Protection {
	return sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id"}
}

// balances protects only one column of the accounts.
func balances() sqlfence.Protection {
	return sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id", Only: []string{"balance"}}
}

func (b *bank) protect(p sqlfence.Protection) {
	b.Helper()
	require.NoError(b, b.fence.Protect(b.Context(), b, p))
}

func newBank(t *testing.T, dialect sqlfence.Dialect) *bank {
	t.Helper()
	db := open(t, dialect)
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	db.exec(t, "CREATE TABLE accounts (id INT NOT NULL UNIQUE, balance INT)",
		"INSERT INTO accounts VALUES (42, 100), (43, 100)")
	b.protect(accounts())
	return b
}

func eachBank(t *testing.T, test func(b *bank)) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		t.Run(string(dialect), func(t *testing.T) { test(newBank(t, dialect)) })
	}
}

// do runs statements in one transaction behind the fence of guard.
func (b *bank) do(token fencing.Token, statements ...string) error {
	return b.fence.Do(asHolder(b, token), b, guard, execAll(statements...))
}

func execAll(statements ...string) func(tx *sql.Tx) error {
	return func(tx *sql.Tx) error {
		for _, statement := range statements {
			if _, err := tx.Exec(statement); err != nil {
				return err
			}
		}
		return nil
	}
}

// unfenced runs statements in one transaction that has passed no fence.
func (b *bank) unfenced(statements ...string) error {
	tx, err := b.BeginTx(b.Context(), nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := execAll(statements...)(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func (b *bank) wantAdmitted(err error) {
	b.Helper()
	if err != nil {
		b.Errorf("got %v, want it admitted", err)
	}
}

// wantRefused checks that the trigger refused and nothing changed.
func (b *bank) wantRefused(what string, err error) {
	b.Helper()
	if err == nil || !strings.Contains(err.Error(), "fencelock: ") {
		b.Errorf("%s: got %v, want it refused", what, err)
	}
	if got, want := b.sum(), "200 of 2"; got != want {
		b.Fatalf("%s: the accounts hold %s, want %s", what, got, want)
	}
}

func (b *bank) sum() string {
	return b.value(b, "SELECT SUM(balance)") + " of " + b.value(b, "SELECT COUNT(*)")
}

func (b *bank) value(t testing.TB, what string) string {
	return b.database.value(t, what+" FROM accounts")
}

const debit = "UPDATE accounts SET balance = balance - 10 WHERE id = 42"

func TestProtectAdmitsWhatPassedTheFence(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.wantAdmitted(b.do(33, debit, "DELETE FROM accounts WHERE id = 42", "INSERT INTO accounts VALUES (42, 90)"))
		b.wantAdmitted(b.do(33, "INSERT INTO accounts SELECT 42, 1 WHERE 1 = 0", "UPDATE accounts SET balance = 0 WHERE id = 99"))
		if got, want := b.sum(), "190 of 2"; got != want {
			t.Errorf("the accounts hold %s, want %s", got, want)
		}
	})
}

func TestProtectRefusesWhatPassedNone(t *testing.T) {
	eachBank(t, func(b *bank) {
		for _, statement := range []string{debit, "UPDATE accounts SET balance = balance", "DELETE FROM accounts",
			"DELETE FROM accounts WHERE id = 42", "INSERT INTO accounts VALUES (44, 1)"} {
			b.wantRefused(statement, b.unfenced(statement))
			if _, err := b.Exec(statement); err == nil {
				b.Errorf("%s outside of a transaction: admitted", statement)
			}
		}
	})
}

func TestProtectRefusesRowsOfOtherGuards(t *testing.T) {
	eachBank(t, func(b *bank) {
		for _, statement := range []string{
			"UPDATE accounts SET balance = 0 WHERE id = 43",
			"DELETE FROM accounts WHERE id = 43",
			"INSERT INTO accounts VALUES (44, 1)",
			"UPDATE accounts SET balance = 0",
			"UPDATE accounts SET id = 44 WHERE id = 42", // its new guard was not passed
		} {
			b.wantRefused(statement, b.do(33, debit, statement))
		}

		ctx := fencing.NewContext(asHolder(b, 33), fencing.Sequencer{Lock: "accounts/44", Token: 1})
		b.wantRefused("a new guard, whose old one was not passed",
			b.fence.Do(ctx, b, "accounts/44", execAll("UPDATE accounts SET id = 44 WHERE id = 42")))
		b.wantAdmitted(b.fence.DoAll(ctx, b, []string{guard, "accounts/44"}, execAll("UPDATE accounts SET id = 44 WHERE id = 42")))
	})
}

// An overtaken holder is refused, even if it sends the documented statement itself and ignores the result.
func TestProtectRefusesAStaleToken(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.wantAdmitted(b.do(34))
		b.wantRefused("Do", errors.Join(b.do(33, debit), errors.New("fencelock: ")))

		tx, err := b.BeginTx(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		if _, err := tx.Exec(b.call("enter", "'"+guard+"', 33")); err == nil {
			t.Error("the stale token was admitted")
		}

		_, err = tx.Exec(debit)
		_ = tx.Commit()
		if got := b.sum(); err == nil || got != "200 of 2" {
			t.Errorf("not looking at the answer: got %v and %s, want an error and 200 of 2", err, got)
		}
	})
}

// A pool gives the same connection to a caller that has passed no fence.
func TestProtectRefusesTheNextTransactionOfAConnection(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.SetMaxOpenConns(1)
		b.wantAdmitted(b.do(33, "UPDATE accounts SET balance = 100"+" WHERE id = 42"))
		b.wantRefused("after a commit", b.unfenced(debit))
		_ = b.do(33, debit, "no statement")
		b.wantRefused("after a rollback", b.unfenced(debit))
		b.wantRefused("after a refused statement", b.unfenced(debit))

		both := fencing.NewContext(asHolder(b, 33), fencing.Sequencer{Lock: otherGuard, Token: 33})
		b.wantAdmitted(b.fence.DoAll(both, b, []string{guard, otherGuard}, execAll()))
		b.wantRefused("the first of two guards", b.unfenced(debit))
		b.wantRefused("the second of two guards", b.unfenced("DELETE FROM accounts WHERE id = 43"))
	})
}

// Another session's transaction does not count, even while it runs and is visible.
// SQLite has one writer at a time.
func TestProtectRefusesWhileAnotherHasPassed(t *testing.T) {
	eachBank(t, func(b *bank) {
		if b.dialect == sqlfence.SQLite {
			return
		}

		b.wantAdmitted(b.fence.Do(asHolder(b, 33), b, guard, func(*sql.Tx) error {
			tx, err := b.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadUncommitted})
			if err != nil {
				return err
			}
			err = execAll(debit)(tx)
			_ = tx.Rollback()
			b.wantRefused("beside the holder", err)
			return nil
		}))
	})
}

func TestProtectAndSavepoints(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.wantAdmitted(b.do(33, "SAVEPOINT a", debit, "ROLLBACK TO SAVEPOINT a", "SAVEPOINT b", debit, "RELEASE SAVEPOINT b"))
		if got, want := b.sum(), "190 of 2"; got != want {
			t.Errorf("the accounts hold %s, want %s", got, want)
		}
	})
}

// TRUNCATE is not refused, because test frameworks use it to clean up after each test.
func TestTruncateIsLeftToPrivileges(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL} {
		b := newBank(t, dialect)
		b.wantAdmitted(b.unfenced("TRUNCATE accounts"))
	}
}

// A program protects its tables whenever it starts, perhaps because its predecessor has stalled.
func TestUnchangedProtectionWaitsForNobody(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL} {
		b := newBank(t, dialect)
		b.protect(balances())
		b.wantAdmitted(b.fence.Do(asHolder(t, 33), b, guard, func(tx *sql.Tx) error {
			return errors.Join(execAll(debit)(tx), b.fence.Protect(asBoundedHolder(t, 1), b, balances()))
		}))
	}
}

func TestUnprotect(t *testing.T) {
	eachBank(t, func(b *bank) {
		for range 2 {
			b.wantAdmitted(b.fence.Protect(t.Context(), b, accounts()))
			b.wantRefused("protected twice", b.unfenced(debit))
		}

		changed := accounts()
		changed.Guard = otherGuard
		changed.Column = ""
		b.wantAdmitted(b.fence.Protect(t.Context(), b, changed))
		b.wantRefused("one lock for the whole table now, and another is held", b.do(33, debit))

		for range 2 {
			b.wantAdmitted(b.fence.Unprotect(t.Context(), b, "accounts"))
			b.wantAdmitted(b.unfenced(debit))
		}
	})
}

// Replicas of a service start at the same moment.
func TestProtectAtOnce(t *testing.T) {
	eachBank(t, func(b *bank) {
		for _, p := range []sqlfence.Protection{{Table: "accounts", Guard: guard}, accounts()} {
			errs := make(chan error, 8)
			for range cap(errs) {
				go func() { errs <- b.fence.Protect(context.Background(), b, p) }()
			}
			for range cap(errs) {
				b.wantAdmitted(<-errs)
			}
			b.wantRefused("protected at once", b.unfenced(debit))
		}
		b.wantAdmitted(b.do(33, debit))
	})
}

func TestRowsWithoutAGuardCannotBeWritten(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		db.exec(t, "CREATE TABLE notes (account VARCHAR(255), body VARCHAR(255))")
		if err := f.Protect(t.Context(), db, sqlfence.Protection{Table: "notes", Column: "account"}); err != nil {
			t.Fatal(err)
		}

		for account, good := range map[string]bool{
			"'" + guard + "'": true, "NULL": false, "''": false, "'ACCOUNTS/42'": false, "'accounts/42 '": false,
		} {
			err := f.Do(asHolder(t, 33), db, guard, execAll("INSERT INTO notes VALUES ("+account+", 'x')"))
			if (err == nil) != good {
				t.Errorf("account %s: got %v, want it admitted: %v", account, err, good)
			}
		}
	})
}

func TestProtectRefusesBadInput(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY)")

		for name, p := range map[string]sqlfence.Protection{
			"nothing":         {},
			"no such table":   {Table: "nowhere", Guard: "a"},
			"no such column":  {Table: "accounts", Column: "nothing"},
			"nor this one":    {Table: "accounts", Column: "id", Only: []string{"nothing"}},
			"an empty column": {Table: "accounts", Column: "id", Only: []string{""}},
			"no guard":        {Table: "accounts"},
			"a bad name":      {Table: "accounts", Guard: "a//b"},
			"a bad beginning": {Table: "accounts", Guard: "/", Column: "id"},
		} {
			if err := f.Protect(t.Context(), db, p); err == nil {
				t.Errorf("%s: accepted", name)
			}
		}

		bare := open(t, db.dialect)
		bare.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY)")
		if err := f.Protect(t.Context(), bare, accounts()); err == nil {
			t.Error("a database without the schema: accepted")
		}
	})
}

// A table that does not use InnoDB would keep a write that its trigger has refused.
func TestProtectInMySQLRefusesOtherEngines(t *testing.T) {
	b := newBank(t, sqlfence.MySQL)
	for _, engine := range []string{"MEMORY", "MyISAM"} {
		b.exec(t, "CREATE TABLE in_"+engine+" (id INT) ENGINE = "+engine)
		err := b.fence.Protect(t.Context(), b, sqlfence.Protection{Table: "in_" + engine, Guard: "tables/", Column: "id"})
		if !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("%s: got %v, want ErrUnsupported", engine, err)
		}
	}
}

// Statements that downgrade row errors to warnings do not downgrade this one.
func TestProtectInMySQLAndStatementsThatGoOn(t *testing.T) {
	b := newBank(t, sqlfence.MySQL)
	for _, statement := range []string{"INSERT IGNORE INTO accounts VALUES (44, 1)", "UPDATE IGNORE accounts SET balance = 0",
		"DELETE IGNORE FROM accounts", "REPLACE INTO accounts VALUES (42, 0)",
		"INSERT INTO accounts VALUES (42, 0) ON DUPLICATE KEY UPDATE balance = 0",
		"DELETE accounts FROM accounts JOIN (SELECT 42 AS id) AS one USING (id)"} {
		b.wantRefused(statement, b.unfenced(statement))
	}
	b.wantAdmitted(b.do(33, "INSERT INTO accounts VALUES (42, 0) ON DUPLICATE KEY UPDATE balance = 100",
		"REPLACE INTO accounts VALUES (42, 100)"))
}

// REPLACE deletes rows, and runs their triggers only if configured to.
func TestProtectInSQLiteAndReplace(t *testing.T) {
	b := newBank(t, sqlfence.SQLite)
	payments := sqlfence.Protection{Table: "payments", Column: "account"}
	b.exec(t, "CREATE TABLE payments (id INTEGER PRIMARY KEY, account TEXT)", "INSERT INTO payments VALUES (1, '"+otherGuard+"')")
	b.wantAdmitted(b.fence.Protect(t.Context(), b, payments))

	const replace = "REPLACE INTO payments VALUES (1, '" + guard + "')"
	b.wantRefused("a row of another guard", b.do(33, replace))

	off := &bank{t, connect(t, sqlfence.SQLite, strings.ReplaceAll(b.dsn, "recursive_triggers(1)", "recursive_triggers(0)")), b.fence}
	off.wantRefused("a connection that does not run them", off.do(33, replace))
	off.wantRefused("anything on such a connection", off.do(33, debit))
	if got := b.database.value(t, "SELECT account FROM payments"); got != otherGuard {
		t.Errorf("the payment is %s's, want %s's", got, otherGuard)
	}
}

func TestProtectInSQLiteSeesForeignKeys(t *testing.T) {
	b := newBank(t, sqlfence.SQLite)
	b.exec(t, "CREATE TABLE payments (id INTEGER PRIMARY KEY, account INT REFERENCES accounts (id) ON DELETE CASCADE)",
		"INSERT INTO payments VALUES (1, 42)")
	b.wantAdmitted(b.fence.Protect(t.Context(), b, sqlfence.Protection{Table: "payments", Guard: otherGuard}))
	b.wantRefused("a cascade to another guard", b.do(33, "DELETE FROM accounts WHERE id = 42"))

	err := b.fence.Protect(t.Context(), b, sqlfence.Protection{Table: "main.accounts", Guard: guard})
	if !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("with a schema: got %v, want ErrUnsupported", err)
	}
}

func TestFreeDeletes(t *testing.T) {
	const remove, restore = "DELETE FROM accounts WHERE id = 42", "INSERT INTO accounts VALUES (42, 100)"
	eachBank(t, func(b *bank) {
		for _, strict := range []sqlfence.Protection{accounts(), balances()} {
			free := strict
			free.FreeDeletes = true
			b.protect(free)
			b.wantRefused("an update", b.unfenced(debit))
			b.wantRefused("an insert that needs the lock", b.unfenced(remove, restore))
			b.wantAdmitted(b.unfenced(remove))
			b.wantAdmitted(b.do(33, restore))

			b.protect(strict)
			wantRefusal(b, b.unfenced(remove), "--free-deletes")
		}

		// MariaDB and MySQL cut long messages.
		b.protect(sqlfence.Protection{Table: "accounts", Guard: strings.Repeat("a", 200)})
		wantRefusal(b, b.unfenced(remove), "--free-deletes")
	})
}

// wantRefusal checks that a trigger has refused a write with this text.
func wantRefusal(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), " is refused: ") || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a refusal with %q", err, text)
	}
}
