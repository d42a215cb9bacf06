package sqlfence_test

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The sqlite3 shell starts with trusted_schema off, which forbids pragma tables and other virtual tables in triggers.
func TestProtectInSQLiteNeedsNoTrustedSchema(t *testing.T) {
	db := connect(t, sqlfence.SQLite, sqliteFile(t.TempDir())+"&_pragma=trusted_schema(0)")
	db.exec(t, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INT, note TEXT)", "CREATE TABLE other (a INT)")
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.protect(balances())

	b.wantAdmitted(b.unfenced("INSERT INTO accounts (id, balance) VALUES (42, 110), (43, 100)"))
	b.wantAdmitted(b.unfenced("UPDATE accounts SET note = 'needs no lock'"))
	b.wantAdmitted(b.do(33, debit))
	b.wantRefused("without the lock", b.unfenced(debit))
	b.wantAdmitted(b.unfenced("ALTER TABLE other RENAME TO unrelated"))
}

// A statement's OR clause also governs the statements in its triggers, and they can change what it reports.
func TestProtectInSQLiteLeavesInsertsAsTheyAre(t *testing.T) {
	db := open(t, sqlfence.SQLite)
	db.exec(t, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INT)", "INSERT INTO accounts VALUES (41, 0)")
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.protect(balances())

	for i, verb := range []string{"INSERT", "INSERT OR IGNORE", "INSERT OR FAIL", "REPLACE"} {
		result, err := b.Exec(verb + " INTO accounts (balance) VALUES (1)")
		if err != nil {
			t.Fatalf("%s: %v", verb, err)
		}
		id, _ := result.LastInsertId()
		rows, _ := result.RowsAffected()
		if want := int64(42 + i); id != want || rows != 1 {
			t.Errorf("%s: got the ID %d and %d rows, want %d and 1", verb, id, rows, want)
		}
	}

	b.SetMaxOpenConns(1)
	b.exec(t, "PRAGMA recursive_triggers = off")
	wantRefusal(t, b.unfenced("INSERT OR IGNORE INTO accounts (balance) VALUES (1)"), "recursive_triggers")
}

func TestInsertsOfOtherRowsSpoilNoReceiptInSQLite(t *testing.T) {
	db := open(t, sqlfence.SQLite)
	db.exec(t, keyedAccounts)
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.protect(balances())

	tx := b.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(b.fence.Advance(asHolder(t, 33), tx, guard), tx.Rollback()))
	b.exec(t, "INSERT INTO accounts (id) VALUES (43), (52), (NULL)")
	b.wantAdmitted(b.do(33, b.saveTen()))
}

// An earlier row has the same count, and the statement's OR clause must not keep that from rising.
func TestEveryInsertIsCountedInSQLite(t *testing.T) {
	for _, verb := range []string{"INSERT", "INSERT OR IGNORE", "REPLACE"} {
		db := open(t, sqlfence.SQLite)
		db.exec(t, keyedAccounts)
		b := &bank{t, db, db.fence(t, sqlfence.Config{})}
		b.protect(balances())
		b.exec(t, "INSERT INTO accounts (id) VALUES (142)")

		tx := b.begin(t, sql.LevelDefault)
		require.NoError(t, errors.Join(b.fence.Advance(asHolder(t, 33), tx, guard), tx.Rollback()))
		b.exec(t, verb+" INTO accounts (id, balance) VALUES (42, 100)")
		b.wantRetired(b.do(33, b.saveTen()))
	}
}
