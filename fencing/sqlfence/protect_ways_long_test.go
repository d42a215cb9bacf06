//go:build long

package sqlfence_test

// These tests cover the many ways in which people, tools and other SQL can write to a protected table,
// or to the table of fences.

import (
	"database/sql"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// A transaction that waits for its second phase holds the fence like any other.
func TestPreparedTransactionHoldsTheFence(t *testing.T) {
	s := servers.StartPostgres(t, "-c", "max_prepared_transactions=2")
	b := &bank{T: t, database: connect(t, sqlfence.PostgreSQL, s.DSN("postgres"))}
	b.fence = b.database.fence(t, sqlfence.Config{})
	b.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)", "INSERT INTO accounts VALUES (42, 100)")
	b.wantAdmitted(b.fence.Protect(t.Context(), b, accounts()))

	tx, err := b.BeginTx(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	b.wantAdmitted(b.fence.Advance(asHolder(t, 33), tx, guard))
	b.wantAdmitted(execAll(debit, "PREPARE TRANSACTION 'first'")(tx))
	_ = tx.Rollback() // a no-op: the transaction left this session

	newer := make(chan error)
	var seen string
	go func() {
		newer <- b.fence.Do(asHolder(t, 34), b, guard, func(tx *sql.Tx) error {
			return tx.QueryRow("SELECT balance FROM accounts").Scan(&seen)
		})
	}()
	b.awaitWaiter(t)

	b.exec(t, "COMMIT PREPARED 'first'")
	b.wantAdmitted(<-newer)
	if seen != "90" {
		t.Errorf("the newer holder reads %s, want 90", seen)
	}
}
