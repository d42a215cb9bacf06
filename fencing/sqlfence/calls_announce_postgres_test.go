package sqlfence_test

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

func TestAnnounceInPostgreSQL(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	announce := func(token fencing.Token) string {
		return b.database.value(t, b.call("announce", fmt.Sprintf("'%s', %d", guard, token)))
	}
	pass := func(token fencing.Token, receipts string) string {
		return b.call("advance", fmt.Sprintf("'%s', %d, '%s'", guard, token, receipts))
	}
	// rolledBack returns the receipt of a pass that is then rolled back.
	rolledBack := func(token fencing.Token, receipts string) (receipt string) {
		tx := b.begin(t, sql.LevelDefault)
		b.wantAdmitted(tx.QueryRow(pass(token, receipts)).Scan(&receipt))
		b.wantAdmitted(tx.Rollback())
		return receipt
	}

	// Where row-level security hides the table from the fence, the insert does the work.
	for _, change := range []string{"DISABLE ROW LEVEL SECURITY", "ENABLE ROW LEVEL SECURITY, OWNER TO pg_database_owner"} {
		b.exec(t, "ALTER TABLE accounts "+change)

		token := b.startOver()
		announce(token)
		announced := "committed-" + announce(token)
		wantCode(t, "an older holder", b.unfenced(pass(token-1, "")), "FL001")
		b.exec(t, "TRUNCATE accounts", openAccount)
		b.wantAdmitted(b.unfenced(pass(token, announced), debit))
		b.wantAdmitted(b.unfenced(pass(token, announced), debit))

		b.exec(t, "DELETE FROM fencelock.fence")
		wantCode(t, "after the fence has gone back", b.unfenced(pass(token, announced)), "FL008")

		token = b.startOver()
		announced = "committed-" + announce(token)
		receipt := rolledBack(token, announced)
		b.exec(t, openAccount)
		wantCode(t, "an insert after a pass that was rolled back", b.unfenced(pass(token, announced+" "+receipt)), "FL006")

		token = b.startOver()
		b.wantAdmitted(b.do(token, findAccount))
		announce(token)
		b.exec(t, openAccount)
		b.wantRetired(b.do(token, b.saveTen()))
	}

	wantCode(t, "a write after announce alone", b.unfenced(b.call("announce", fmt.Sprintf("'%s', %d", guard, lastToken+1)), debit), "FL003")
}
