package sqlfence_test

import (
	"database/sql"
	"errors"
	"fmt"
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

func TestBypassIsForRolesThatWereGivenIt(t *testing.T) {
	for _, schema := range []string{"fencelock", "public"} {
		t.Run(schema, func(t *testing.T) {
			db := open(t, sqlfence.PostgreSQL)
			f := newFence(t, sqlfence.Config{Dialect: db.dialect, Schema: schema})
			own := map[string]string{"fencelock": "fencelock.", "public": "fencelock_"}[schema]
			bypass := "SELECT " + own + "bypass()"
			role := func(name string) *bank { return &bank{t, db.createRole(t, name, ""), f} }
			owner, migrator, app, stranger := role("installer"), role("migrator"), role("holder"), role("stranger")

			db.exec(t, "GRANT CREATE ON DATABASE "+db.value(t, "SELECT current_database()")+" TO installer",
				"GRANT CREATE ON SCHEMA public TO installer, migrator")
			require.NoError(t, f.Install(t.Context(), owner,
				sqlfence.Grant{Role: "holder"}, sqlfence.Grant{Role: "migrator", Bypass: true}))
			require.NoError(t, f.Install(t.Context(), owner)) // an upgrade keeps the roles
			require.NoError(t, f.Install(t.Context(), app, sqlfence.Grant{Role: "migrator", Bypass: true}))
			wantError(t, f.Install(t.Context(), app, sqlfence.Grant{Role: "holder", Bypass: true}), "owner")

			migrator.exec(t, "CREATE TABLE accounts (id INT, balance INT)", "GRANT ALL ON accounts TO PUBLIC")
			migrator.protect(accounts())
			migrator.wantAdmitted(migrator.unfenced(bypass, "INSERT INTO accounts VALUES (42, 1), (43, 1)"))
			owner.wantAdmitted(owner.unfenced(bypass, "UPDATE accounts SET balance = 100"))

			// A dump that is restored without its privileges has a similar effect.
			for _, objects := range []string{"SCHEMA", "ALL TABLES IN SCHEMA", "ALL FUNCTIONS IN SCHEMA"} {
				db.exec(t, "GRANT ALL ON "+objects+" "+schema+" TO holder, stranger")
			}
			for _, b := range []*bank{app, stranger} {
				for _, attempt := range []string{
					bypass,
					"SELECT set_config('fencelock_call.bypass', 'on', true)",
					"UPDATE " + own + "installation SET bypass = pg_current_xact_id()",
					"INSERT INTO " + own + "installation VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET bypass = pg_current_xact_id()",
				} {
					if b.unfenced(attempt, debit) == nil {
						t.Errorf("a role that was not given the bypass has written after %s", attempt)
					}
				}
			}

			owner.exec(t, "REVOKE EXECUTE ON FUNCTION "+own+"bypass FROM migrator")
			require.NoError(t, f.Install(t.Context(), owner))
			wantError(t, app.unfenced(bypass), "permission denied")
			wantError(t, migrator.unfenced(bypass), "permission denied")
			migrator.wantAdmitted(migrator.do(33, debit))

			// A role that is a holder already can be given the bypass later, and keeps it when it is named without it.
			require.NoError(t, f.Install(t.Context(), owner, sqlfence.Grant{Role: "holder", Bypass: true}))
			require.NoError(t, f.Install(t.Context(), owner, sqlfence.Grant{Role: "holder"}))
			app.wantAdmitted(app.unfenced(bypass, debit))
		})
	}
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

// A holder reads in one transaction and writes in the next, which begins while a bypass is open.
func TestNoHolderOverwritesABypass(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	commits := func(b *bank, token fencing.Token) { b.wantAdmitted(b.do(token)) }
	rollsBack := func(b *bank, token fencing.Token) {
		tx := b.begin(b, sql.LevelDefault)
		require.NoError(b, errors.Join(b.fence.Advance(asHolder(b, token), tx, guard), tx.Rollback()))
	}
	reads := map[string]func(b *bank, token fencing.Token){
		"committed": commits,
		"committed without a receipt": func(b *bank, token fencing.Token) {
			b.wantAdmitted(b.unfenced(b.call("advance", fmt.Sprintf("'%s', %d", guard, token))))
		},
		"rolled back":              func(b *bank, token fencing.Token) { commits(b, token-1); rollsBack(b, token) },
		"rolled back with the row": rollsBack,
		"rolled back after a bypass": func(b *bank, token fencing.Token) {
			commits(b, token-1)
			b.wantAdmitted(b.unfenced(bypass, debit))
			rollsBack(b, token)
		},
	}

	var token fencing.Token
	for _, isolation := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		for name, read := range reads {
			t.Run(isolation.String()+"/"+name, func(t *testing.T) {
				b := &bank{t, b.database, newFence(t, sqlfence.Config{Dialect: b.dialect, Isolation: isolation})}
				token += 10
				b.exec(t, "DELETE FROM fencelock.fence")
				read(b, token)

				operator := b.begin(t, sql.LevelDefault)
				written := make(chan error, 1)
				require.NoError(t, execAll(bypass, repair)(operator))
				go func() { written <- b.do(token, "UPDATE accounts SET balance = 90 WHERE id = 42") }()
				b.awaitWaiter(t)
				require.NoError(t, operator.Commit())
				err := <-written
				if !errors.Is(err, fencing.ErrStale) || !strings.Contains(err.Error(), "bypass") || b.sum() != "700 of 2" {
					t.Errorf("got %v and %s, want ErrStale that names the bypass, and 700 of 2", err, b.sum())
				}
				b.wantAdmitted(b.do(token+1, debit))
			})
		}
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
