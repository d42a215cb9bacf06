package sqlfence_test

import (
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A holder creates its lock's row if that is missing, and then makes two deposits.
func TestGetOrCreate(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		b := &bank{t, db, db.fence(t, sqlfence.Config{})}
		db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)")
		b.protect(balances())

		const deposit = "UPDATE accounts SET balance = balance + 10 WHERE id = 42"
		upsert := "INSERT INTO accounts VALUES (42, 0) ON CONFLICT DO NOTHING"
		if db.dialect == sqlfence.MySQL {
			upsert = "INSERT INTO accounts VALUES (42, 0) ON DUPLICATE KEY UPDATE id = id"
		}
		wantDeposits := func(where string) {
			if got := db.value(t, "SELECT balance FROM accounts"); got != "20" {
				t.Errorf("created %s: got the balance %s, want 20", where, got)
			}
		}

		require.NoError(t, b.do(33, upsert, deposit))
		require.NoError(t, b.do(33, upsert, deposit))
		wantDeposits("in a transaction")

		require.NoError(t, b.do(33, "DELETE FROM accounts WHERE id = 42"))
		db.exec(t, upsert)
		require.NoError(t, b.do(34, deposit))
		require.NoError(t, b.do(34, deposit))
		wantDeposits("before the first transaction")
	})
}
