package sqlfence_test

// These tests cover transactions that the caller owns, and that contend for a fence.

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// stall returns a transaction that has passed the fence and written.
func (db *database) stall(t *testing.T, f *sqlfence.Fence, token fencing.Token) *sql.Tx {
	t.Helper()
	tx := db.begin(t, sql.LevelDefault)
	require.NoError(t, errors.Join(f.Advance(asHolder(t, token), tx, guard), insert(db, "stalled")(tx)))
	return tx
}

// runWithAdvance runs fn in a transaction that has passed the fences with Advance, and starts over after ErrRestart.
func (db *database) runWithAdvance(ctx context.Context, f *sqlfence.Fence, guards []string, fn func(*sql.Tx) error) error {
	for {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		err = f.Advance(ctx, tx, guards...)
		if err == nil {
			return errors.Join(fn(tx), tx.Commit())
		}
		if !errors.Is(err, sqlfence.ErrRestart) {
			return err
		}
	}
}

// withParameters connects to the same database with additional DSN parameters.
func (db *database) withParameters(t *testing.T, parameters string) *database {
	if strings.Contains(db.dsn, "?") {
		return connect(t, db.dialect, db.dsn+"&"+parameters)
	}
	return connect(t, db.dialect, db.dsn+"?"+parameters)
}

func TestOwnTransactionEvictsAStalledHolder(t *testing.T) {
	t.Parallel()
	isolation := byServer("tx_isolation", "transaction_isolation")
	settings := map[sqlfence.Dialect][]string{
		sqlfence.PostgreSQL: {"default_transaction_isolation=serializable", "lock_timeout=50&idle_in_transaction_session_timeout=60000"},
		sqlfence.MySQL:      {isolation + "=%27REPEATABLE-READ%27", isolation + "=%27SERIALIZABLE%27&autocommit=0"},
	}

	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{Verify: func(context.Context, fencing.Sequencer) error { return nil }})
		for i, setting := range settings[db.dialect] { // first without a row, then with one
			token := fencing.Token(33 + 2*i)
			stalled := db.stall(t, f, token)
			if err := db.withParameters(t, setting).runWithAdvance(asBoundedHolder(t, token+1), f, []string{guard}, execAll()); err != nil {
				t.Errorf("%s: %v", setting, err)
			}
			if err := stalled.Commit(); err == nil || db.count(t) != "0" {
				t.Errorf("%s: the stalled holder got %v and wrote %s records, want an error and none", setting, err, db.count(t))
			}
		}
	})
}

// A successor evicts a stalled holder even if its statement timeout is below a second. On a slow
// machine, it may need several attempts.
func TestShortStatementTimeout(t *testing.T) {
	t.Parallel()
	settings := map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: "statement_timeout=800",
		sqlfence.MySQL:      byServer("max_statement_time=0.8", "max_execution_time=800"),
	}

	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		hasty := db.withParameters(t, settings[db.dialect])
		db.stall(t, f, 33)

		for ctx := asBoundedHolder(t, 34); ; {
			err := hasty.runWithAdvance(ctx, f, []string{guard}, execAll())
			if err == nil {
				return
			}
			if ctx.Err() != nil {
				t.Fatalf("the successor never got through: %v", err)
			}
		}
	})
}

// A transaction with the same token is not evicted, and the waiter's lock_timeout holds.
func TestLockTimeoutEndsAWaitForTheSameToken(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	slow := db.stall(t, f, 33)
	err := db.withParameters(t, "lock_timeout=50").runWithAdvance(asBoundedHolder(t, 33), f, []string{guard}, execAll())
	if err == nil || !strings.Contains(err.Error(), "55P03") {
		t.Errorf("got %v, want a lock timeout", err)
	}
	require.NoError(t, slow.Commit())
}

// The row names an idle connection with a lower token, but somebody else has locked it.
func TestMySQLEvictsOnlyWhoeverBlocks(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.MySQL)
	f := db.fence(t, sqlfence.Config{})
	pool := connect(t, db.dialect, db.dsn)
	require.NoError(t, f.Do(asHolder(t, 33), pool, guard, execAll()))
	idle := pool.single(t) // the one that Do has used
	require.NoError(t, execAll("SELECT * FROM fencelock_fence FOR UPDATE")(db.begin(t, sql.LevelDefault)))

	if err := f.Advance(asHolder(t, 34), db.begin(t, sql.LevelDefault), guard); !errors.Is(err, sqlfence.ErrRestart) {
		t.Errorf("got %v, want ErrRestart", err)
	} else if !strings.Contains(err.Error(), "nobody was evicted") {
		t.Errorf("got %v, want it to say that nobody was evicted", err)
	}
	require.NoError(t, idle.PingContext(t.Context()))
}

// A session stalls in a transaction that did not pass the fence itself. Either it blocks nobody, or it is evicted.
func TestMySQLStallOutsideTheFencedTransaction(t *testing.T) {
	t.Parallel()
	const enter, leave = "CALL fencelock_pass(" + token33 + ", '', TRUE)", "CALL fencelock_leave(" + token33 + ")"
	for name, c := range map[string]struct {
		statements []string
		refused    bool
	}{
		"refused write":               {[]string{enter, leave, "COMMIT", "BEGIN", debit}, true},
		"refused write without a row": {[]string{debit}, true},
		"write after a commit":        {[]string{enter, "COMMIT", "BEGIN", debit}, false},
		"leave after a commit":        {[]string{enter, "COMMIT", "BEGIN", leave}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBank(t, sqlfence.MySQL)
			stalled := b.begin(t, sql.LevelDefault)
			if err := execAll(c.statements...)(stalled); (err != nil) != c.refused {
				t.Fatalf("got %v; want a refusal: %v", err, c.refused)
			}

			require.NoError(t, b.fence.Do(asBoundedHolder(t, 34), b, guard, execAll()))
			if err := stalled.Commit(); (err == nil) != c.refused {
				t.Errorf("the stalled session's commit: got %v; want it to succeed: %v", err, c.refused)
			}
		})
	}
}

// A read before the fence starts the snapshot. The transaction is refused if its snapshot hides what another holder has written.
func TestSnapshotOlderThanTheFence(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		for i, c := range []struct {
			name          string
			before, after bool // whether the older holder commits before and after the snapshot begins
			want          error
		}{
			{"the fence has no row", false, true, sqlfence.ErrRestart},
			{"the older holder's first transaction", false, true, sqlfence.ErrRestart},
			{"the older holder's second transaction", true, true, sqlfence.ErrRestart},
			{"undisturbed", false, false, nil},
		} {
			token := fencing.Token(33 + 2*i)
			if c.before {
				require.NoError(t, f.Do(asHolder(t, token), db, guard, execAll()))
			}
			tx := db.begin(t, sql.LevelRepeatableRead)
			require.NoError(t, execAll("SELECT * FROM records")(tx))
			if c.after {
				require.NoError(t, f.Do(asHolder(t, token), db, guard, execAll()))
			}
			if err := f.Advance(asHolder(t, token+1), tx, guard); !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", c.name, err, c.want)
			}
		}
	})
}

func TestHolderOfAnotherUser(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		ordinary := db.asOrdinaryUser(t)
		holder := db
		if db.dialect == sqlfence.PostgreSQL { // nobody but a superuser may end a superuser's session
			db.exec(t, "CREATE ROLE other LOGIN IN ROLE ordinary")
			t.Cleanup(func() { db.exec(t, "DROP ROLE other") })
			holder = connect(t, db.dialect, strings.Replace(db.dsn, "postgres@", "other@", 1))
		}
		stalled := holder.stall(t, f, 33)
		wantCode(t, "without the privilege", ordinary.runWithAdvance(asBoundedHolder(t, 34), f, []string{guard}, execAll()), "FL005")

		if db.dialect == sqlfence.PostgreSQL {
			db.exec(t, "GRANT pg_signal_backend TO ordinary")
		} else {
			ordinary.grantOnServer(t, byServer("CONNECTION ADMIN", "CONNECTION_ADMIN"))
		}
		require.NoError(t, connect(t, db.dialect, ordinary.dsn).runWithAdvance(asBoundedHolder(t, 34), f, []string{guard}, execAll()))
		if err := stalled.Commit(); err == nil {
			t.Error("the stalled holder has committed")
		}

		if db.dialect == sqlfence.MySQL && servers.WantMySQL() {
			db.asRoot(t).stall(t, f, 35)
			err := connect(t, db.dialect, ordinary.dsn).runWithAdvance(asBoundedHolder(t, 36), f, []string{guard}, execAll())
			wantCode(t, "behind root", err, "FL005")
			ordinary.grantOnServer(t, "SYSTEM_USER")
			require.NoError(t, connect(t, db.dialect, ordinary.dsn).runWithAdvance(asBoundedHolder(t, 36), f, []string{guard}, execAll()))
		}
	})
}

// All holders log in as one user, and then take a role, which has no rights over that user's sessions.
func TestEvictionAfterSetRole(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.PostgreSQL)
	db.createRole(t, "service", "")
	db.exec(t, "GRANT ALL ON records TO service")
	rotating := db.createRole(t, "rotating", "IN ROLE service")
	db.exec(t, "ALTER ROLE rotating SET role = service")
	f := db.fence(t, sqlfence.Config{})
	require.NoError(t, f.Install(t.Context(), db, sqlfence.Grant{Role: "service"}))

	stalled := rotating.stall(t, f, 33)
	require.NoError(t, rotating.runWithAdvance(asBoundedHolder(t, 34), f, []string{guard}, func(tx *sql.Tx) error {
		var role string
		err := tx.QueryRow("SELECT current_user").Scan(&role)
		if role != "service" {
			t.Errorf("after the eviction, the role is %q, want service", role)
		}
		return err
	}))
	if err := stalled.Commit(); err == nil {
		t.Error("the stalled holder has committed")
	}
}

// A role without rights sees the advisory locks by which a holder announces its token, and takes them itself.
func TestStrangerCannotTurnOffEviction(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	stranger := db.createRole(t, "snooper", "").single(t)

	first := db.stall(t, f, 33)
	_, err := stranger.ExecContext(t.Context(), `CREATE TEMP TABLE seen AS SELECT classid::int, objid::int FROM pg_locks
		WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`)
	require.NoError(t, errors.Join(err, first.Rollback()))

	taken, err := stranger.ExecContext(t.Context(), "SELECT pg_advisory_lock(classid, objid) FROM seen")
	require.NoError(t, err)
	if n, _ := taken.RowsAffected(); n != 2 {
		t.Fatalf("the stranger has taken %d locks, want 2", n)
	}

	db.stall(t, f, 33)
	if err := db.withParameters(t, "lock_timeout=50").runWithAdvance(asBoundedHolder(t, 34), f, []string{guard}, execAll()); err != nil {
		t.Errorf("the stalled holder was not evicted: %v", err)
	}
	require.NoError(t, stranger.PingContext(t.Context()))
}

// A user who may write to the table of fences blocks a row, and names somebody else's connection in it.
func TestMySQLEvictsWhoeverForgesARow(t *testing.T) {
	t.Parallel()
	for name, forgery := range map[string]string{
		"insert": "INSERT INTO fencelock_fence (guard, token, writer, passes) VALUES ('" + guard + "', 1, @victim, 1)",
		"update": "UPDATE fencelock_fence SET guard = '" + guard + "', writer = @victim",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := open(t, sqlfence.MySQL)
			f := db.fence(t, sqlfence.Config{})
			pool := connect(t, db.dialect, db.dsn)
			forger := db.begin(t, sql.LevelDefault)
			ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: otherGuard, Token: 1})
			require.NoError(t, f.Do(ctx, pool, otherGuard, execAll()))
			victim := pool.single(t) // the one that Do has used
			var id string
			require.NoError(t, victim.QueryRowContext(t.Context(), "SELECT CONNECTION_ID()").Scan(&id))
			require.NoError(t, execAll("SET @victim = "+id, forgery)(forger))

			if err := f.Advance(asHolder(t, 34), db.begin(t, sql.LevelDefault), guard); !errors.Is(err, sqlfence.ErrRestart) {
				t.Errorf("got %v, want ErrRestart", err)
			}
			if err := victim.PingContext(t.Context()); err != nil {
				t.Errorf("the connection that the row names was ended: %v", err)
			}
			if err := forger.Commit(); err == nil {
				t.Error("the forger was not evicted")
			}
		})
	}
}

// Two transactions name the same locks in opposite orders, and queue up behind a third that has both.
func TestSeveralGuardsInAnyOrder(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.patientFence(t, sqlfence.Config{})
		ctx := fencing.NewContext(asBoundedHolder(t, 33), fencing.Sequencer{Lock: otherGuard, Token: 33})
		ways := []func(tx *sql.Tx, a, b string) error{func(tx *sql.Tx, a, b string) error { return f.Advance(ctx, tx, a, b) }}
		if db.dialect == sqlfence.PostgreSQL {
			ways = append(ways, func(tx *sql.Tx, a, b string) error {
				return execAll(db.call("advance_all", "'{"+a+","+b+"}', '{33,33}'"))(tx)
			})
		}

		for _, pass := range ways {
			third := db.begin(t, sql.LevelDefault)
			done := make(chan error, 2)
			require.NoError(t, pass(third, guard, otherGuard))
			for _, names := range [][2]string{{guard, otherGuard}, {otherGuard, guard}} {
				tx := db.begin(t, sql.LevelDefault)
				go func() { done <- errors.Join(pass(tx, names[0], names[1]), tx.Commit()) }()
			}
			db.awaitWaiters(t, 2)
			require.NoError(t, errors.Join(third.Commit(), <-done, <-done))
		}
	})
}

// Separate calls in opposite orders do deadlock. The server must detect this, even though the fence waits in short intervals.
func TestDeadlockAtTheFencesIsReported(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	db = db.withParameters(t, "deadlock_timeout=1200")
	ctx := fencing.NewContext(asBoundedHolder(t, 33), fencing.Sequencer{Lock: otherGuard, Token: 33})

	a := db.begin(t, sql.LevelDefault)
	b := db.begin(t, sql.LevelDefault)
	done := make(chan error, 1)
	require.NoError(t, errors.Join(f.Advance(ctx, a, guard), f.Advance(ctx, b, otherGuard)))
	go func() { done <- f.Advance(ctx, a, otherGuard) }()
	if err := errors.Join(f.Advance(ctx, b, guard), <-done); !errors.Is(err, sqlfence.ErrRestart) {
		t.Errorf("got %v, want ErrRestart", err)
	}
}

// Passing the first fence starts the snapshot, which then misses what is committed behind the second.
func TestSnapshotOlderThanTheSecondFence(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		ctx := fencing.NewContext(asHolder(t, 33), fencing.Sequencer{Lock: otherGuard, Token: 33})
		tx := db.begin(t, sql.LevelRepeatableRead)
		require.NoError(t, f.Advance(ctx, tx, guard))
		require.NoError(t, f.Do(ctx, db, otherGuard, insert(db, "between")))
		if err := f.Advance(ctx, tx, otherGuard); !errors.Is(err, sqlfence.ErrRestart) {
			t.Errorf("got %v, want ErrRestart", err)
		}
	})
}

// Holders of different locks do not fail each other under SERIALIZABLE, however small the table of fences is.
func TestSerializableHoldersOfDifferentLocks(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	db.fence(t, sqlfence.Config{})
	db.exec(t, db.call("advance", "'a', 1")+"; "+db.call("advance", "'b', 1"), "ANALYZE fencelock.fence")
	a, b := db.begin(t, sql.LevelSerializable), db.begin(t, sql.LevelSerializable)
	require.NoError(t, errors.Join(
		execAll(db.call("advance", "'a', 2"), db.call("check", "'a', 2"))(a),
		execAll(db.call("advance", "'b', 2"), db.call("check", "'b', 2"))(b),
		a.Commit(), b.Commit()))
}
