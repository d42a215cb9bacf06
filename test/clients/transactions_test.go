package main

import (
	"database/sql"
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// bank is the database of PostgreSQL that all scenarios share. Each client's own tests cover the other dialects.
const bank = "bank"

var createBank sync.Once

// account is a scenario's row in that database.
type account struct {
	*scenario
	db    *sql.DB
	fence *sqlfence.Fence
}

// openAccount creates a row with a balance of 100, and connects a worker to its database.
func (s *scenario) openAccount(w *worker) account {
	s.Helper()
	db, err := sql.Open("pgx", s.rig.postgres.DSN(bank))
	require.NoError(s, err)
	s.Cleanup(func() { _ = db.Close() })
	fence, err := sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL})
	require.NoError(s, err)
	createBank.Do(func() {
		require.NoError(s, s.rig.postgres.CreateDatabase(bank))
		require.NoError(s, fence.Install(s.Context(), db))
		_, err := db.Exec("CREATE TABLE accounts (name text PRIMARY KEY, balance int)")
		require.NoError(s, err)
	})
	_, err = db.Exec("INSERT INTO accounts VALUES ($1, 100)", s.lock)
	require.NoError(s, err)
	w.do(ok, "connect", postgresURL(s.rig.postgres, bank))
	return account{s, db, fence}
}

func (a account) set(balance int) string {
	return fmt.Sprintf("UPDATE accounts SET balance = %d WHERE name = '%s'", balance, a.lock)
}

func (a account) want(want int) {
	a.Helper()
	var got int
	require.NoError(a, a.db.QueryRow("SELECT balance FROM accounts WHERE name = $1", a.lock).Scan(&got))
	if got != want {
		a.Fatalf("got the balance %d, want %d", got, want)
	}
}

// The rollback of a fenced read lets an older holder in. The newer one must not go on to write from what it has read.
func crossingAfterRollback(s *scenario) {
	w := s.start(patient)
	a := s.openAccount(w)
	older := s.takeOver().Sequencer()
	s.breakLock(older.String())

	w.do(ok, "lock", s.lock, "60")
	for range 2 { // a rollback alone is no reason to refuse
		w.do(ok, "begin")
		w.do(ok, "execute", "SELECT balance FROM accounts")
		w.do(ok, "rollback")
	}
	require.NoError(s, a.fence.Do(fencing.NewContext(s.Context(), older), a.db, s.lock, func(tx *sql.Tx) error {
		_, err := tx.Exec(a.set(110))
		return err
	}))
	w.do(lost, "begin")
	a.want(110)
}

// The database goes back by one transaction, as when a standby takes over. The fence is still at the holder's token.
func lostCommit(s *scenario) {
	w := s.start(patient)
	a := s.openAccount(w)
	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "transact", a.set(90))
	w.do(ok, "begin")
	w.do(ok, "rollback") // which loses nothing

	var xact, passes string
	require.NoError(s, a.db.QueryRow("SELECT xact::text, passes FROM fencelock.fence WHERE guard = $1", s.lock).Scan(&xact, &passes))
	w.do(ok, "transact", a.set(80))
	restoreFence := fmt.Sprintf("UPDATE fencelock.fence SET xact = '%s', passes = %s WHERE guard = '%s'", xact, passes, s.lock)
	_, err := a.db.Exec(a.set(90) + "; " + restoreFence)
	require.NoError(s, err)
	w.do(gone, "transact", a.set(70))
	w.do(gone, "transact", a.set(70))
	a.want(90)
	w.do(ok, "unlock")

	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "transact", a.set(60))
	a.want(60)
}

func transactionOutlivesBlock(s *scenario) {
	w := s.start(patient)
	a := s.openAccount(w)
	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "begin")
	w.do(ok, "execute", a.set(90))
	w.do(ok, "commit")
	w.do(ok, "unlock")

	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "begin")
	w.do(ok, "execute", a.set(80))
	w.do(misused, "unlock")
	s.awaitClaims(0, 0)
	w.send("commit")
	w.expect(ok, misused, failed) // PostgreSQL answers the commit of an aborted transaction with a rollback
	a.want(90)
}
