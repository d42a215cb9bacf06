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
	b.wantReloadKept("SET LOCAL session_replication_role = replica", "TRUNCATE accounts", openAccount)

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

	b.exec(t, "TRUNCATE orders", "VACUUM FULL accounts", "CLUSTER accounts USING accounts_pkey", "BEGIN; TRUNCATE accounts; ROLLBACK")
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

// Whatever the protection and the holder's rights, a pass waits for a reload, also for one whose rows every snapshot sees.
func TestPassThatOverlapsAReload(t *testing.T) {
	b := newKeyedBank(t, "CREATE SCHEMA closed", keyedAccounts, "CREATE VIEW ledger AS TABLE accounts", "GRANT ALL ON ledger TO PUBLIC")
	holder := b.createRole(t, "viewer", "")
	require.NoError(t, b.fence.Install(t.Context(), b, sqlfence.Grant{Role: "viewer"}))

	overlap := func(table string, level sql.IsolationLevel, want string) {
		t.Helper()
		lastToken += 10
		pass := b.call("advance", fmt.Sprintf("'%s', %d", guard, lastToken))
		holder.exec(t, "BEGIN; "+pass+"; COMMIT")

		loader := b.begin(t, sql.LevelDefault)
		require.NoError(t, execAll("TRUNCATE "+table, "COPY "+table+" (id, balance) FROM PROGRAM 'echo 42,100' (FORMAT csv, FREEZE)")(loader))
		tx := holder.begin(t, level)
		done := make(chan error, 1)
		go func() { done <- errors.Join(execAll(pass, "UPDATE ledger SET balance = 10")(tx), tx.Rollback()) }()
		b.awaitWaiter(t)
		require.NoError(t, loader.Commit())
		wantMessage(t, <-done, want)
	}
	overlap("accounts", sql.LevelRepeatableRead, "40001")

	p := balances()
	p.FreeInserts = true
	b.protect(p)
	overlap("accounts", sql.LevelReadCommitted, "FL006")
	overlap("accounts", sql.LevelSerializable, "40001")

	b.exec(t, "ALTER TABLE accounts SET SCHEMA closed")
	overlap("closed.accounts", sql.LevelReadCommitted, "FL006")
}

// A dump of an earlier release has no trigger for TRUNCATE.
func TestTruncateWithoutItsTrigger(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts)
	b.exec(t, "DROP TRIGGER fencelock_truncate ON accounts")
	b.wantAdmitted(b.do(33, findAccount))
	b.exec(t, "TRUNCATE accounts")
	b.wantRetired(b.do(33, b.saveTen()))
}

func TestReplacedPartitionRetiresHolders(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts+" PARTITION BY RANGE (id)", "CREATE TABLE early PARTITION OF accounts DEFAULT")
	b.wantReloadKept("DROP TABLE early", "CREATE TABLE early PARTITION OF accounts DEFAULT", openAccount)

	b.exec(t, "CREATE TABLE loaded (LIKE accounts INCLUDING ALL)", "INSERT INTO loaded (id, balance) VALUES (42, 100)")
	b.wantReloadKept("ALTER TABLE accounts DETACH PARTITION early", "ALTER TABLE accounts ATTACH PARTITION loaded DEFAULT")
	b.wantReloadKept("ALTER TABLE accounts DETACH PARTITION loaded", "UPDATE loaded SET balance = 100",
		"ALTER TABLE accounts ATTACH PARTITION loaded DEFAULT")

	token := b.startWithAccount()
	b.wantAdmitted(b.do(token, findAccount))
	b.exec(t, "TRUNCATE early", "ALTER TABLE accounts ATTACH PARTITION early FOR VALUES FROM (100) TO (200)")
	b.wantAdmitted(b.do(token, debit))
}

// Each tenant has a lock and a partition.
func TestHoldersLookAfterTheirOwnPartitions(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE TABLE events (tenant INT) PARTITION BY LIST (tenant)")
	create := func(tenant int) string {
		return fmt.Sprintf("CREATE TABLE events_%d PARTITION OF events FOR VALUES IN (%[1]d)", tenant)
	}
	pass := func(tenant int) string { return b.call("advance", fmt.Sprintf("'events/%d', 33", tenant)) }
	b.exec(t, create(1), create(2))
	b.protect(sqlfence.Protection{Table: "events", Guard: "events/", Column: "tenant"})

	first, second := b.begin(t, sql.LevelDefault), b.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(execAll(pass(1))(first), execAll(pass(2))(second)))
	wantMessage(t, b.unfenced("LOCK events_1 NOWAIT"), "55P03")
	require.NoError(t, execAll("LOCK events_1 NOWAIT", "TRUNCATE events_1")(first))
	require.NoError(t, errors.Join(first.Commit(), second.Commit()))

	b.exec(t, create(3))
	for _, work := range []string{"TRUNCATE events_3", "ALTER TABLE events DETACH PARTITION events_3", "DROP TABLE events_2", "SELECT"} {
		b.wantAdmitted(b.unfenced(pass(3), work))
	}
	b.exec(t, "DROP TABLE events_1")
	wantMessage(t, b.unfenced(pass(3)), "FL006")
}

func TestReplacedTableRetiresHolders(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "CREATE TABLE stage (LIKE accounts INCLUDING ALL)")
	stage := balances()
	stage.Table = "stage"
	b.protect(stage)
	for token := fencing.Token(33); token < 36; token++ {
		b.wantAdmitted(b.do(token, findAccount))
		b.exec(t, "ALTER TABLE accounts RENAME TO old", "ALTER TABLE stage RENAME TO accounts", "ALTER TABLE old RENAME TO stage")
		b.wantRetired(b.do(token, b.saveTen()))
	}

	b.wantAdmitted(b.do(36, findAccount))
	b.exec(t, "DROP TABLE accounts, stage")
	b.install()
	b.exec(t, keyedAccounts)
	b.protect(balances())
	b.wantRetired(b.do(36, b.saveTen()))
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
