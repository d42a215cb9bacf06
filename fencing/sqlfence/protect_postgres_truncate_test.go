package sqlfence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startWithAccount is startOver with a row for the lock.
func (b *bank) startWithAccount() fencing.Token {
	b.Helper()
	token := b.startOver()
	b.exec(b, openAccount)
	return token
}

// wantReloadKept checks that a holder who has read its row cannot overwrite what reload puts there, and that the next holder can.
func (b *bank) wantReloadKept(reload ...string) {
	b.Helper()
	token := b.startWithAccount()
	b.wantAdmitted(b.do(token, findAccount))
	b.wantAdmitted(b.unfenced(reload...))
	b.wantRetired(b.do(token, b.saveTen()))
	b.wantAccount("100")
	b.wantAdmitted(errors.Join(b.do(token+1, debit), b.do(token+1, debit)))
}

func TestTruncateRetiresOtherHolders(t *testing.T) {
	b := newKeyedBank(t, "CREATE TABLE owners (id INT PRIMARY KEY)", keyedAccounts, "ALTER TABLE accounts ADD owner INT REFERENCES owners")
	b.wantReloadKept("TRUNCATE accounts", openAccount)
	b.wantReloadKept("TRUNCATE owners CASCADE", openAccount)
	b.wantReloadKept("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "TRUNCATE accounts", openAccount)

	// Django's flush, by a role that has no rights on the fence.
	b.createRole(t, "flusher", "")
	b.exec(t, "GRANT TRUNCATE, INSERT ON accounts, owners TO flusher")
	b.wantReloadKept("SET LOCAL ROLE flusher", "TRUNCATE accounts, owners", openAccount)

	token := b.startWithAccount()
	tx := b.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(b.fence.Advance(asHolder(t, token), tx, guard), execAll(findAccount)(tx), tx.Rollback()))
	b.exec(t, "TRUNCATE accounts", openAccount)
	b.wantRetired(b.do(token, b.saveTen()))

	b.protect(sqlfence.Protection{Table: "accounts", Guard: guard})
	pass := b.call("advance", fmt.Sprintf("'%s', %d", guard, token+1))
	b.wantAdmitted(b.unfenced(pass, findAccount))
	b.exec(t, "TRUNCATE accounts")
	wantMessage(t, b.unfenced(pass), "FL006: TRUNCATE")
}

func TestTruncateOfOnePartition(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts+" PARTITION BY RANGE (id)", "CREATE TABLE early PARTITION OF accounts DEFAULT")
	b.wantReloadKept("TRUNCATE early", openAccount)

	token := b.startWithAccount()
	b.wantAdmitted(b.do(token, findAccount))
	b.exec(t, "VACUUM FULL early", "CREATE TABLE empty PARTITION OF accounts FOR VALUES FROM (100) TO (200)")
	b.wantAdmitted(b.do(token, debit))
	b.protect(balances())
	b.wantAdmitted(b.do(token, debit))

	b.exec(t, "DROP TABLE early", "CREATE TABLE middle PARTITION OF accounts DEFAULT PARTITION BY RANGE (id)",
		"CREATE TABLE late PARTITION OF middle DEFAULT")
	b.wantReloadKept("TRUNCATE late", openAccount)
	b.wantReloadKept("TRUNCATE late", openAccount, "SELECT fencelock.protect('accounts', 'accounts/', 'id', '{balance}')")

	require.NoError(t, b.fence.Unprotect(t.Context(), b, "accounts"))
	if got := b.database.value(t, "SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'fencelock%'"); got != "0" {
		t.Errorf("got %s triggers after Unprotect, want none", got)
	}
}

func TestTruncatesThatRetireNobody(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE TABLE orders (id INT PRIMARY KEY)")
	b.protect(sqlfence.Protection{Table: "orders", Guard: "orders/", Column: "id"})
	token := b.startWithAccount()
	b.wantAdmitted(b.do(token, findAccount))

	b.exec(t, "TRUNCATE orders", "VACUUM FULL accounts", "BEGIN; TRUNCATE accounts; ROLLBACK")
	require.NoError(t, b.fence.Install(t.Context(), b))
	b.protect(balances())
	b.wantAdmitted(b.do(token, debit))

	// The holder's own, also under a lock whose name is no key.
	job := b.call("advance", "'accounts/all', 33")
	b.wantAdmitted(b.do(token, job, "SAVEPOINT a", "TRUNCATE accounts", "RELEASE a", openAccount, debit))
	b.wantAdmitted(b.do(token, job, debit))
	b.wantAdmitted(b.do(token, "TRUNCATE accounts"))

	// Its row is now missing, so it must not overwrite an insert.
	b.exec(t, openAccount)
	b.wantRetired(b.do(token, b.saveTen()))
}

// A pass locks the fence and then the table, so TRUNCATE must not lock them the other way round.
func TestTruncateWhileAPassWaits(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	token := b.startWithAccount()
	b.wantAdmitted(b.do(token, findAccount))

	loader := b.begin(t, sql.LevelDefault)
	require.NoError(t, execAll("SET LOCAL lock_timeout = 1", "LOCK accounts")(loader))
	done := make(chan error, 1)
	go func() { done <- b.do(token, b.saveTen()) }()
	b.awaitWaiter(t)
	require.NoError(t, errors.Join(execAll("TRUNCATE accounts", openAccount)(loader), loader.Commit()))

	b.wantRetired(<-done)
	b.wantAccount("100")
}

func TestTruncateFromAnOldSnapshot(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE PUBLICATION everything FOR ALL TABLES")
	b.exec(t, "TRUNCATE accounts")
	tx := b.begin(t, sql.LevelRepeatableRead)
	require.NoError(t, execAll("SELECT 1")(tx))
	b.exec(t, "TRUNCATE accounts")
	require.NoError(t, errors.Join(execAll("TRUNCATE accounts")(tx), tx.Commit()))

	b.exec(t, "TRUNCATE accounts")
	if got := b.database.value(t, "SELECT count(*) FROM fencelock.truncated"); got != "1" {
		t.Errorf("got %s records of TRUNCATE, want only the last", got)
	}
}
