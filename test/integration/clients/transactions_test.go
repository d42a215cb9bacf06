//go:build system

package main

import (
	"database/sql"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// account is a scenario's row, in a database of its own in PostgreSQL. Each client's own tests cover the other dialects.
type account struct {
	*scenario
	db *sql.DB
}

// openAccount creates a row with a balance of 100, and connects a worker to its database.
func (s *scenario) openAccount(w *worker) account {
	s.Helper()
	bank := "bank" + s.rig.nextID()
	require.NoError(s, s.rig.postgres.CreateDatabase(bank))
	db, err := sql.Open("pgx", s.rig.postgres.DSN(bank))
	require.NoError(s, err)
	s.Cleanup(func() { _ = db.Close() })

	fence, err := sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL})
	require.NoError(s, err)
	require.NoError(s, fence.Install(s.Context(), db))
	_, err = db.Exec("CREATE TABLE accounts (name text PRIMARY KEY, balance int)")
	require.NoError(s, err)
	_, err = db.Exec("INSERT INTO accounts VALUES ($1, 100)", s.lock)
	require.NoError(s, err)

	w.do(ok, "connect", postgresURL(s.rig.postgres, bank))
	return account{s, db}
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

// Rolling back a fenced read also rolls back the fence, which lets an older holder write. The newer holder must not
// then write a value based on its outdated read.
func crossingAfterRollback(s *scenario) {
	w := s.startBehindProxies(patient)
	a := s.openAccount(w)
	older := s.takeOver().Sequencer()
	s.breakLock(older.String())

	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "begin")
	w.do(ok, "execute", "SELECT balance FROM accounts")

	// A client may pass the fence again right after the rollback. Locking the table makes sure that the older holder comes first.
	written := make(chan error, 1)
	go func() {
		const statements = "BEGIN; LOCK TABLE fencelock.fence; SELECT fencelock.advance('%s', %d); %s; COMMIT"
		_, err := a.db.Exec(fmt.Sprintf(statements, s.lock, older.Token, a.set(110)))
		written <- err
	}()
	require.Eventually(s, testTimeout, 10*time.Millisecond, "the older holder waits", func() bool {
		var waits bool
		const query = "SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'"
		require.NoError(s, a.db.QueryRow(query).Scan(&waits))
		return waits
	})

	w.send("rollback")
	w.expect(ok, lost) // lost if the client passes the fence again
	require.NoError(s, <-written)

	w.do(lost, "begin")
	a.want(110)
}

// The database goes back by one transaction, as when a standby takes over. The fence is still at the holder's token.
func lostCommit(s *scenario) {
	w := s.startBehindProxies(patient)
	a := s.openAccount(w)
	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "transact", a.set(90))
	w.do(ok, "begin")
	w.do(ok, "rollback") // a rollback must not count as a lost commit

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
