package sqlfence_test

// These tests check the contract in schema/README.md, using only SQL.

import (
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

const token33 = "'" + guard + "', 33"

// A caller ignores the error, writes and commits. SQLite cannot stop that without Protect.
func TestInvalidCallsFailClosed(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		db.fence(t, sqlfence.Config{})

		for _, args := range []string{
			"NULL, 1", "'a', NULL", "'a', 0", "'a', -1", "'', 1", "'a#7', 7", "'a/', 1", "'/a', 1", "'a//b', 1", "'a/@/b', 1",
			"'.', 1", "'a/..', 1", "'a\n', 1", "'" + strings.Repeat("é", 128) + "', 1",
			"'@seal', 1", "'a/@seal/b', 1", "'a/@broken', 1",
		} {
			tx := db.begin(t, sql.LevelDefault)
			wantCode(t, args, execAll(db.call("advance", args))(tx), "FL004")
			if db.dialect != sqlfence.SQLite {
				_ = insert(db, "unfenced")(tx)
			}
			_ = tx.Commit()
		}

		if records, fences := db.count(t), db.value(t, "SELECT COUNT(*) FROM "+db.table("fence")); records != "0" || fences != "0" {
			t.Errorf("got %s records and %s fences, want none", records, fences)
		}

		tx := db.begin(t, sql.LevelDefault)
		require.NoError(t, execAll(db.call("advance", "'@Seal/@BROKEN/@sealed/a@seal', 1"))(tx))
		require.NoError(t, execAll(db.call("advance", "'a/.../@b', '9007199254740993'"))(tx))
		wantCode(t, "a lower token as text", execAll(db.call("advance", "'a/.../@b', '9007199254740992'"))(tx), "FL001")
	})
}

func TestAutocommitIsRefused(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		conn := db.single(t)
		for _, notTx := range []sqlfence.Querier{db, conn} {
			if err := f.Advance(asHolder(t, 33), notTx, guard); !errors.Is(err, sqlfence.ErrNoTransaction) {
				t.Errorf("%T: got %v, want ErrNoTransaction", notTx, err)
			}
		}

		if db.dialect == sqlfence.SQLite {
			return // in SQLite, only the driver can detect autocommit mode
		}
		_, err := conn.ExecContext(t.Context(), db.call("advance", token33))
		wantCode(t, "in autocommit mode", err, "FL003")
		_, err = conn.ExecContext(t.Context(), db.sql(db.call("advance", "?, ?")), guard, 33)
		wantCode(t, "prepared, in autocommit mode", err, "FL003")
	})
}

// Query builders and tracers spell the call in their own ways.
func TestBareCallInAnySpelling(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	db.fence(t, sqlfence.Config{})
	const call = "fencelock.advance('a', 1)"
	for _, query := range []string{
		"-- name: Fence :exec\nSELECT " + call, "/* it's; traced **/ select " + call + " /* b */", "SELECT " + call + "; -- done;",
		`SELECT "fencelock"."advance"('a', 1)`, "SELECT 1 FROM " + call, "SELECT fencelock.advance('a;--b', 1) AS receipt;",
		"SELECT CAST(" + call + " AS text)", "WITH f AS (SELECT " + call + ") SELECT * FROM f", "VALUES (" + call + ")",
		boundedPass,
	} {
		_, err := db.Exec(query)
		wantCode(t, query, err, "FL003")
	}
	db.exec(t, "WITH f AS (SELECT "+call+") INSERT INTO records SELECT 'a', 'b', '' FROM f")
}

// PostgreSQL runs these in one transaction, although the caller has not begun one in an earlier message.
func TestTransactionInOneMessage(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	db.fence(t, sqlfence.Config{})
	const write = "INSERT INTO records VALUES ('a', gen_random_uuid(), '')"

	db.exec(t,
		db.call("advance", token33)+"; "+write,
		"CREATE FUNCTION cash_advance() RETURNS void LANGUAGE sql AS $$ "+db.call("advance", token33)+"; "+write+" $$",
		"SELECT cash_advance()")

	tx := db.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(execAll("SET CONSTRAINTS ALL IMMEDIATE", db.call("advance", token33), write)(tx), tx.Commit()))
	if got := db.count(t); got != "3" {
		t.Errorf("got %s records, want 3", got)
	}
}

// The block's transaction ends early, and a newer holder comes. The call that ends the block
// notices, and a protected table refuses the write at once.
func TestBlockWhoseTransactionEnded(t *testing.T) {
	eachBank(t, func(b *bank) {
		conn := b.single(b)
		run := func(statements ...string) (err error) {
			for _, statement := range statements {
				if _, err = conn.ExecContext(b.Context(), statement); err != nil {
					break
				}
			}
			return err
		}

		enter, leave := b.call("enter", token33), b.call("leave", token33)
		b.wantAdmitted(run("BEGIN", enter, "SAVEPOINT a", debit, "ROLLBACK TO SAVEPOINT a", leave, "COMMIT"))
		for _, ending := range [][]string{{"ROLLBACK TO SAVEPOINT a"}, {"ROLLBACK", "BEGIN"}} {
			for _, next := range []string{leave, debit} {
				b.wantAdmitted(errors.Join(run("BEGIN", "SAVEPOINT a", enter), run(ending...)))
				err := run(next)
				b.wantAdmitted(run("ROLLBACK"))
				if next == leave {
					wantCode(b, ending[0], err, "FL003")
				} else {
					b.wantRefused(ending[0], err)
				}
			}
		}

		b.wantAdmitted(run("BEGIN", enter, "COMMIT"))
		if b.dialect == sqlfence.MySQL { // a snapshot in which the fence is still entered
			b.wantAdmitted(run("BEGIN", "SELECT * FROM accounts"))
		}
		b.wantAdmitted(b.do(34))
		b.wantRefused("after a commit", run(debit))
		wantCode(b, "after a commit", run(leave), "FL003")
	})
}

// Where transactions have no ID, a plain call must leave nothing that a later transaction could use.
func TestAdvanceDoesNotOpenProtectedTablesToLaterTransactions(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.SetMaxOpenConns(1)
		b.wantAdmitted(b.unfenced(b.call("advance", token33)))
		b.wantRefused("the next transaction", b.unfenced(debit))
	})
}

// The statements from ProtectSQL protect the table, and replace an earlier protection.
func TestTriggersForMigrations(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.protect(sqlfence.Protection{Table: "accounts", Guard: otherGuard})
		statements, err := b.fence.ProtectSQL(accounts())
		require.NoError(b, err)
		b.SetMaxOpenConns(1)
		b.exec(b, statements...)
		b.exec(b, statements...)
		b.wantRefused("without the fence", b.unfenced(debit))
		b.wantAdmitted(b.do(33, debit))
		b.wantAdmitted(b.fence.Unprotect(b.Context(), b, "accounts"))
		b.wantAdmitted(b.unfenced(debit))
	})
}
