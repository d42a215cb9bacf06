package sqlfence_test

// These tests cover the many ways in which people, tools and other SQL can write to a protected table,
// or to the table of fences.

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// Every PostgreSQL statement that writes rows is refused without the fence.
func TestProtectInPostgreSQLRefusesEveryWayToWrite(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE VIEW seen AS SELECT * FROM accounts",
		"CREATE FUNCTION pay() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'UPDATE accounts SET balance = 0 WHERE id = 42'",
		"CREATE TABLE source AS SELECT 42 AS id, 0 AS balance")

	for _, statement := range []string{
		"WITH gone AS (DELETE FROM accounts WHERE id = 42 RETURNING *) SELECT * FROM gone",
		"INSERT INTO accounts VALUES (42, 0) ON CONFLICT (id) DO UPDATE SET balance = 0",
		"MERGE INTO accounts a USING source s ON a.id = s.id WHEN MATCHED THEN UPDATE SET balance = 0",
		"MERGE INTO accounts a USING source s ON a.id = s.id WHEN MATCHED THEN DELETE",
		"UPDATE seen SET balance = 0 WHERE id = 42",
		"UPDATE ONLY accounts SET balance = 0 WHERE id = 42",
		"SELECT pay()",
		"DO $$ BEGIN UPDATE accounts SET balance = 0 WHERE id = 42; END $$",
	} {
		b.wantRefused(statement, b.unfenced(statement))
		b.wantRefused(statement+", as the holder of another", b.fence.Do(fencing.NewContext(t.Context(),
			fencing.Sequencer{Lock: otherGuard, Token: 1}), b, otherGuard, execAll(statement)))
	}

	conn, err := pgx.Connect(t.Context(), b.dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	_, err = conn.PgConn().CopyFrom(t.Context(), strings.NewReader("44\t1\n"), "COPY accounts FROM STDIN")
	b.wantRefused("COPY", err)
}

// Statements on this table change rows of tables that inherit from it, without running
// this table's triggers.
func TestProtectInPostgreSQLRefusesInheritance(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "CREATE TABLE savings () INHERITS (accounts)")
	if err := b.fence.Protect(t.Context(), b, accounts()); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("a table with heirs: got %v, want ErrUnsupported", err)
	}
	b.wantAdmitted(b.fence.Protect(t.Context(), b, sqlfence.Protection{Table: "savings", Guard: "accounts/", Column: "id"}))
}

// A read-only database refuses holders with its own error, not one about their tokens.
func TestReadOnlyTransaction(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		tx, err := db.BeginTx(t.Context(), &sql.TxOptions{ReadOnly: db.dialect != sqlfence.SQLite})
		if err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		if db.dialect == sqlfence.SQLite { // its driver has no such transactions
			if _, err := tx.Exec("PRAGMA query_only = 1"); err != nil {
				t.Fatal(err)
			}
		}

		err = f.Advance(asHolder(t, 33), tx, guard)
		if err == nil || errors.Is(err, fencing.ErrStale) || errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("got %v, want the database's refusal", err)
		}
	})
}

// Rolling back a savepoint undoes an Advance in it, even for tables without Protect:
// later writes are unfenced until the transaction's next Advance covers them.
func TestAdvanceTakenBackByASavepoint(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		tx, err := db.BeginTx(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()

		if err := execAll("SAVEPOINT a")(tx); err != nil {
			t.Fatal(err)
		}
		if err := f.Advance(asHolder(t, 33), tx, guard); err != nil {
			t.Fatal(err)
		}
		if err := execAll("ROLLBACK TO SAVEPOINT a")(tx); err != nil {
			t.Fatal(err)
		}
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}

		if got, err := f.Highest(t.Context(), db, guard); got != 0 || err != nil {
			t.Errorf("the fence stands at %v, %v, want nowhere", got, err)
		}
	})
}

func TestProtectInMySQLRefusesEveryWayToWrite(t *testing.T) {
	b := newBank(t, sqlfence.MySQL)
	b.exec(t, "CREATE VIEW seen AS SELECT * FROM accounts",
		"CREATE PROCEDURE pay() UPDATE accounts SET balance = 0 WHERE id = 42",
		"CREATE TABLE source AS SELECT 42 AS id, 0 AS balance")

	for _, statement := range []string{
		"UPDATE accounts a, source s SET a.balance = 0 WHERE a.id = s.id",
		"DELETE a FROM accounts a, source s WHERE a.id = s.id",
		"INSERT INTO accounts SELECT id + 2, balance FROM source",
		"REPLACE INTO accounts SELECT * FROM source",
		"UPDATE seen SET balance = 0 WHERE id = 42",
		"CALL pay()",
		"UPDATE accounts SET balance = 0 ORDER BY id LIMIT 1",
	} {
		b.wantRefused(statement, b.unfenced(statement))
	}

	b.asRoot(t).exec(t, "SET GLOBAL local_infile = ON") // MySQL has it off by default
	for how, row := range map[string]string{"": "44\t1\n", "IGNORE ": "44\t1\n", "REPLACE ": "42\t0\n"} {
		mysql.RegisterReaderHandler("row", func() io.Reader { return strings.NewReader(row) })
		_, err := b.Exec("LOAD DATA LOCAL INFILE 'Reader::row' " + how + "INTO TABLE accounts")
		b.wantRefused("LOAD DATA "+how, err)
	}
	mysql.DeregisterReaderHandler("row")
}

// SQLite's own ways to write are refused, even if a table in another schema shadows the table of fences,
// or the file is attached under another name.
func TestProtectInSQLiteRefusesEveryWayToWrite(t *testing.T) {
	b := newBank(t, sqlfence.SQLite)
	for _, statement := range []string{
		"INSERT INTO accounts VALUES (42, 0) ON CONFLICT (id) DO UPDATE SET balance = 0",
		"UPDATE OR REPLACE accounts SET id = 42 WHERE id = 43",
		"INSERT OR IGNORE INTO accounts VALUES (44, 1)",
		"UPDATE accounts SET balance = 0 FROM (SELECT 42 AS id) AS one WHERE accounts.id = one.id",
		"DELETE FROM accounts WHERE id = 42 RETURNING id",
	} {
		b.wantRefused(statement, b.unfenced(statement))
	}

	b.SetMaxOpenConns(1) // the following is per connection
	b.exec(t, "CREATE TEMP TABLE fencelock_fence (guard TEXT PRIMARY KEY, token INTEGER, entered INTEGER)",
		"INSERT INTO temp.fencelock_fence VALUES ('"+guard+"', 33, 1)")
	b.wantRefused("a fence of one's own", b.unfenced(debit))

	other := connect(t, sqlfence.SQLite, sqliteFile(t.TempDir()))
	other.SetMaxOpenConns(1)
	file, _, _ := strings.Cut(strings.TrimPrefix(b.dsn, "file:"), "?")
	other.exec(t, "ATTACH '"+file+"' AS bank",
		"CREATE TABLE fencelock_fence (guard TEXT PRIMARY KEY, token INTEGER, entered INTEGER)",
		"INSERT INTO main.fencelock_fence VALUES ('"+guard+"', 33, 1)")
	_, err := other.Exec(strings.ReplaceAll(debit, "accounts", "bank.accounts"))
	b.wantRefused("attached to another file", err)
}

// There is no way to get numbers that are not tokens into the fence table.
func TestTableOfFencesHoldsTokensOnly(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		ctx := asHolder(t, 33)
		for _, bad := range []fencing.Token{0, -1, -1 << 63} {
			badCtx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: bad})
			err := f.Do(badCtx, db, guard, func(*sql.Tx) error { return nil })
			if !errors.Is(err, fencing.ErrMalformed) {
				t.Errorf("token %d: got %v, want %v", bad, err, fencing.ErrMalformed)
			}
		}

		if err := f.Do(ctx, db, guard, func(*sql.Tx) error { return nil }); err != nil {
			t.Fatal(err)
		}
		for _, bad := range []string{"0", "-1", "NULL"} {
			if _, err := db.Exec("UPDATE " + db.table("fence") + " SET token = " + bad); err == nil {
				t.Errorf("the fence was set to %s by hand", bad)
			}
		}
		if got, err := f.Highest(ctx, db, guard); got != 33 || err != nil {
			t.Errorf("the fence stands at %v, %v, want 33", got, err)
		}
	})
}
