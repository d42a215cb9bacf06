package sqlfence_test

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// pgxPool returns a pool whose connections a tap can watch.
func pgxPool(t *testing.T, dsn string) *pgxpool.Pool {
	t.Helper()
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) { return dialTapped(ctx, addr) }

	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func insertWithPgx(tx pgx.Tx) error {
	_, err := tx.Exec(context.Background(), "INSERT INTO records VALUES ($1, gen_random_uuid(), 'x')", guard)
	return err
}

func TestPgxPassesEveryFence(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{Verify: func(_ context.Context, seq fencing.Sequencer) error {
		if seq.Token > 100 {
			return fencing.ErrNotIssued
		}
		return nil
	}})
	pool := pgxPool(t, db.dsn)

	for _, c := range []struct {
		first, second fencing.Token
		want          error
	}{
		{33, 50, nil},
		{32, 50, fencing.ErrStale},
		{33, 49, fencing.ErrStale},
		{33, 101, fencing.ErrNotIssued},
	} {
		ctx := fencing.NewContext(asBoundedHolder(t, c.first), fencing.Sequencer{Lock: otherGuard, Token: c.second})
		if err := sqlfence.DoAllPgx(ctx, f, pool, []string{guard, otherGuard}, insertWithPgx); !errors.Is(err, c.want) {
			t.Errorf("tokens %v and %v: got %v, want %v", c.first, c.second, err, c.want)
		}

		err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return sqlfence.AdvancePgx(ctx, f, tx, guard, otherGuard) })
		if !errors.Is(err, c.want) {
			t.Errorf("AdvancePgx with tokens %v and %v: got %v, want %v", c.first, c.second, err, c.want)
		}
	}
	if got := db.count(t); got != "1" {
		t.Errorf("got %s records, want 1", got)
	}
}

func TestDoPgxLeavesNothingAfterAFailure(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	pool := pgxPool(t, db.dsn)

	for name, fail := range map[string]func(tx pgx.Tx, cancel func()) error{
		"an error": func(pgx.Tx, func()) error { return errNothingToDo },
		"a panic":  func(pgx.Tx, func()) error { panic(errNothingToDo) },
		"a cancellation": func(_ pgx.Tx, cancel func()) error {
			cancel()
			return nil
		},
		"an ignored error": func(tx pgx.Tx, _ func()) error {
			_, _ = tx.Exec(t.Context(), "SELECT 1/0")
			return nil
		},
		"rows left open": func(tx pgx.Tx, _ func()) error {
			_, err := tx.Query(t.Context(), "SELECT 1")
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(asBoundedHolder(t, 33))
			defer cancel()
			var kept pgx.Tx
			err := func() (err error) {
				defer func() {
					if panicked := recover(); panicked != nil {
						err = panicked.(error)
					}
				}()
				return sqlfence.DoPgx(ctx, f, pool, guard, func(tx pgx.Tx) error {
					kept = tx
					require.NoError(t, insertWithPgx(tx))
					return fail(tx, cancel)
				})
			}()

			if err == nil || errors.Is(err, fencing.ErrUncertain) || db.count(t) != "0" {
				t.Errorf("got %v and %s records, want an error other than ErrUncertain, and none", err, db.count(t))
			}
			if err := insertWithPgx(kept); !errors.Is(err, pgx.ErrTxClosed) {
				t.Errorf("a statement after the call: got %v, want %v", err, pgx.ErrTxClosed)
			}
			require.Eventually(t, time.Minute, 10*time.Millisecond, "the connection is released", func() bool {
				return pool.Stat().AcquiredConns() == 0
			})
		})
	}

	if got, err := f.Highest(t.Context(), db, guard); err != nil || got != 33 {
		t.Errorf("the fence stands at %v, %v, want it raised to 33 after a rollback", got, err)
	}
}

func TestDoPgxNoticesACommitByFn(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	pool := pgxPool(t, db.dsn)

	for name, fn := range map[string]func(pgx.Tx) error{
		"the method":        func(tx pgx.Tx) error { return tx.Commit(t.Context()) },
		"and then an error": func(tx pgx.Tx) error { return errors.Join(tx.Commit(t.Context()), errNothingToDo) },
		"a statement": func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), "COMMIT")
			return err
		},
	} {
		if err := sqlfence.DoPgx(asBoundedHolder(t, 33), f, pool, guard, fn); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("%s: got %v, want ErrUncertain", name, err)
		}
	}
}

// The context ends after the server has committed, and before its answer arrives.
func TestDoPgxCommitThatTimesOutIsUncertain(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	proxy := netfault.New(t, addressOf(db.dsn))
	defer proxy.Close()
	pool := pgxPool(t, strings.Replace(db.dsn, addressOf(db.dsn), proxy.Addr(), 1))
	ctx, cancel := context.WithCancel(asBoundedHolder(t, 33))
	defer cancel()

	err := sqlfence.DoPgx(ctx, f, pool, guard, func(tx pgx.Tx) error {
		activeTap.Store(&tap{"COMMIT", func() {
			before := proxy.BytesDown()
			proxy.DropReplies()
			go func() {
				_ = proxy.AwaitDown(ctx, before+1)
				cancel()
			}()
		}})
		return insertWithPgx(tx)
	})

	if !errors.Is(err, fencing.ErrUncertain) || db.count(t) != "1" {
		t.Errorf("got %v and %s records, want ErrUncertain and 1", err, db.count(t))
	}
}

// The connection is closed on the client's side only, so its session keeps the fence, and the pass after the rollback cannot succeed.
func TestDoPgxDoesNotWaitForItsOrphanedSession(t *testing.T) {
	t.Parallel()
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	pool := pgxPool(t, db.dsn)
	ctx := asBoundedHolder(t, 33)

	err := sqlfence.DoPgx(ctx, f, pool, guard, func(tx pgx.Tx) error {
		conn := tx.Conn().PgConn().Conn().(tapped).Conn.(*net.TCPConn)
		duplicate, err := conn.File() // keeps the socket open
		require.NoError(t, err)
		t.Cleanup(func() { duplicate.Close() })
		require.NoError(t, conn.Close())
		return insertWithPgx(tx)
	})

	if !errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
		t.Errorf("got %v, and %v from the context, want the connection's error before the deadline", err, ctx.Err())
	}
	require.NoError(t, sqlfence.DoPgx(asBoundedHolder(t, 34), f, pool, guard, insertWithPgx))
}

func TestDoPgxSetsTheIsolationLevel(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	pool := pgxPool(t, db.dsn)

	for level, want := range map[sql.IsolationLevel]string{
		sql.LevelDefault:      "read committed",
		sql.LevelSnapshot:     "repeatable read",
		sql.LevelSerializable: "serializable",
	} {
		var got string
		err := sqlfence.DoPgx(asBoundedHolder(t, 33), db.fence(t, sqlfence.Config{Isolation: level}), pool, guard, func(tx pgx.Tx) error {
			return tx.QueryRow(t.Context(), "SHOW transaction_isolation").Scan(&got)
		})
		if err != nil || got != want {
			t.Errorf("%v: got %q, %v, want %q", level, got, err, want)
		}
	}
}

// This refusal never reaches PostgreSQL, so only the rollback keeps a caller that ignores it from writing without the fence.
func TestAdvancePgxRollsBackAfterARefusal(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	tx, err := pgxPool(t, db.dsn).Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())

	if err := sqlfence.AdvancePgx(asBoundedHolder(t, 33), f, tx, otherGuard); !errors.Is(err, fencing.ErrWrongGuard) {
		t.Errorf("the fence of another lock: got %v, want %v", err, fencing.ErrWrongGuard)
	}
	if err := insertWithPgx(tx); !errors.Is(err, pgx.ErrTxClosed) {
		t.Errorf("a write after the refusal: got %v, want %v", err, pgx.ErrTxClosed)
	}
}
