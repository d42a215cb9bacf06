package sqlfence_test

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

const (
	bypass = "SELECT fencelock.bypass()"
	repair = "UPDATE accounts SET balance = 600 WHERE id = 42"
)

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

// PgBouncer gives the server's connection to whoever comes next.
func TestBypassLastsOneTransaction(t *testing.T) {
	server := servers.StartPostgres(t, "-F")
	db := connect(t, sqlfence.PostgreSQL, servers.StartPgBouncer(t, server).DSN("postgres")+"&default_query_exec_mode=exec")
	b := &bank{t, db, db.fence(t, sqlfence.Config{})}
	b.exec(t, "CREATE TABLE accounts (id INT, balance INT)")
	b.protect(accounts())

	b.wantAdmitted(b.unfenced(bypass, "INSERT INTO accounts VALUES (42, 1), (43, 1), (NULL, 1)", "UPDATE accounts SET balance = 100",
		"DELETE FROM accounts WHERE id IS NULL"))
	b.wantRefused("after the commit", b.unfenced(debit))
	b.wantRefused("after a rollback to a savepoint", b.unfenced("SAVEPOINT a", bypass, "ROLLBACK TO SAVEPOINT a", debit))
	b.exec(t, bypass)
	b.wantRefused("after a call in autocommit mode", b.unfenced(debit))

	open := b.begin(t, sql.LevelDefault)
	require.NoError(t, execAll(bypass)(open))
	b.wantRefused("beside a bypass", b.unfenced(debit))
}

func TestStalledBypassIsEnded(t *testing.T) {
	const setting = "idle_in_transaction_session_timeout"
	b := newBank(t, sqlfence.PostgreSQL)
	conn, err := b.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()

	for _, step := range []struct{ statements, want string }{
		{"BEGIN; " + bypass, "30s"},
		{"COMMIT", "0"},
		{"BEGIN; SET LOCAL " + setting + " = '1h'; " + bypass, "1h"},
	} {
		_, err := conn.ExecContext(t.Context(), step.statements)
		require.NoError(t, err)
		var got string
		require.NoError(t, conn.QueryRowContext(t.Context(), "SHOW "+setting).Scan(&got))
		if got != step.want {
			t.Errorf("after %s, the timeout is %s, want %s", step.statements, got, step.want)
		}
	}

	_, err = conn.ExecContext(t.Context(), "SET LOCAL "+setting+" = '100ms'; "+bypass)
	require.NoError(t, err)
	b.wantAdmitted(b.do(33, debit))
}

func TestBypassWaitsForFencedTransactions(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	bypassed := make(chan error, 1)
	b.wantAdmitted(b.fence.Do(asHolder(t, 33), b, guard, func(tx *sql.Tx) error {
		wantError(t, b.unfenced("SET LOCAL lock_timeout = '10ms'", bypass), "lock timeout")
		go func() {
			bypassed <- b.unfenced("SET LOCAL lock_timeout = '1min'", bypass, "UPDATE accounts SET balance = balance + 500 WHERE id = 42")
		}()
		b.awaitWaiter(t)
		return execAll("UPDATE accounts SET balance = 90 WHERE id = 42")(tx)
	}))

	b.wantAdmitted(<-bypassed)
	if got, want := b.sum(), "690 of 2"; got != want {
		t.Errorf("the accounts hold %s, want %s", got, want)
	}
}

// The holders that queue behind the bypass cannot evict the stalled one, unless they want its lock.
func TestBypassGivesUpOnAStalledHolder(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.stall(t, b.fence, 33)
	_, err := b.ExecContext(asBoundedHolder(t, 1), bypass)
	wantError(t, err, "lock timeout")
}

func TestBypassNeedsReadCommitted(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	for _, isolation := range []sql.IsolationLevel{sql.LevelRepeatableRead, sql.LevelSerializable} {
		wantError(t, execAll(bypass)(b.begin(t, isolation)), "READ COMMITTED")
	}
}

// A leader may hold its lock for days, while cascades come and go.
func TestBypassLeavesOtherHoldersAlone(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "ALTER TABLE accounts ADD note TEXT",
		"CREATE TABLE owners (id INT PRIMARY KEY)", "INSERT INTO owners VALUES (42), (43)",
		"ALTER TABLE accounts ADD FOREIGN KEY (id) REFERENCES owners ON DELETE CASCADE")
	b.protect(balances())

	b.wantAdmitted(b.do(33, debit))
	b.wantAdmitted(b.unfenced(bypass, "UPDATE accounts SET note = 'a'", "DELETE FROM owners WHERE id = 43"))
	b.wantAdmitted(b.do(33, debit))
	b.wantAdmitted(b.do(33, bypass, debit)) // a holder's own bypass does not retire its token
	b.wantAdmitted(b.do(33, debit))
}

func TestBypassMarksTheFencesOfFreeWrites(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	b.exec(t, "ALTER TABLE accounts ADD PRIMARY KEY (id)")
	b.protect(sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id", FreeDeletes: true})

	for i, write := range []string{"DELETE FROM accounts", "INSERT INTO accounts VALUES (42, 600)"} {
		token := fencing.Token(33 + i)
		b.wantAdmitted(b.do(token))
		b.wantAdmitted(b.unfenced(bypass, write))
		wantError(t, b.do(token, debit), "bypass")
	}
}
