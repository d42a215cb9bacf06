package sqlfence_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// eachProxiedServer runs a test on every database server. db connects directly, and far connects
// through a proxy.
func eachProxiedServer(t *testing.T, test func(t *testing.T, db, far *database, proxy *netfault.Proxy)) {
	eachServer(t, func(t *testing.T, db *database) {
		far, proxy := db.throughProxy(t)
		test(t, db, far, proxy)
	})
}

// throughProxy connects to the same database through a proxy, with connections that a tap can watch.
func (db *database) throughProxy(t testing.TB) (*database, *netfault.Proxy) {
	mysql.RegisterDialContext("tapped", dialTapped)
	addr := addressOf(db.dsn)
	proxy := netfault.New(t, addr)

	dsn := strings.Replace(db.dsn, addr, proxy.Addr(), 1)
	dsn = strings.Replace(dsn, "tcp(", "tapped(", 1)
	if db.dialect == sqlfence.PostgreSQL {
		config, err := pgx.ParseConfig(dsn)
		require.NoError(t, err)
		config.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) { return dialTapped(ctx, addr) }
		dsn = stdlib.RegisterConnConfig(config)
	}
	return connect(t, db.dialect, dsn), proxy
}

// tap calls back once, when a client is about to send the given text. The comparison ignores case.
type tap struct {
	text string
	call func()
}

var activeTap atomic.Pointer[tap]

type tapped struct{ net.Conn }

func (c tapped) Write(b []byte) (int, error) {
	t := activeTap.Load()
	if t != nil && bytes.Contains(bytes.ToUpper(b), bytes.ToUpper([]byte(t.text))) && activeTap.CompareAndSwap(t, nil) {
		t.call()
	}
	return c.Conn.Write(b)
}

func dialTapped(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	return tapped{conn}, err
}

func addressOf(dsn string) string {
	_, rest, _ := strings.Cut(dsn, "127.0.0.1:")
	return "127.0.0.1:" + rest[:strings.IndexAny(rest, "/)")]
}

// The answer to a commit is lost: it may or may not have been applied.
func TestLostCommitIsUncertain(t *testing.T) {
	eachProxiedServer(t, func(t *testing.T, db, far *database, proxy *netfault.Proxy) {
		f := db.fence(t, sqlfence.Config{})
		for name, c := range map[string]struct {
			lose   func()
			passed func() int64
			await  func(ctx context.Context, n int64) error
			landed string
		}{
			"done":     {proxy.DropReplies, proxy.BytesDown, proxy.AwaitDown, "1"},
			"not done": {proxy.StallRequests, proxy.BytesUp, proxy.AwaitUp, "0"},
		} {
			proxy.Pass()
			db.exec(t, "DELETE FROM records")
			lose := func() {
				before := c.passed()
				c.lose()
				go func() {
					_ = c.await(t.Context(), before+1) // the commit, or its answer
					proxy.Reset()
				}()
			}

			err := f.Do(asHolder(t, 33), far, guard, func(tx *sql.Tx) error {
				activeTap.Store(&tap{"COMMIT", lose})
				return insert(db, name)(tx)
			})
			if !errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("%s: got %v, want ErrUncertain", name, err)
			}

			// Passing the same fence settles the outcome.
			var count string
			err = f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
				return tx.QueryRow("SELECT COUNT(*) FROM records").Scan(&count)
			})
			if err != nil || count != c.landed {
				t.Errorf("%s: %s records, %v, want %s", name, count, err, c.landed)
			}
		}
	})
}

// A commit in progress holds the fence: the next holder waits, and then sees it.
func TestCommitUnderWayHoldsTheFence(t *testing.T) {
	eachProxiedServer(t, func(t *testing.T, db, far *database, proxy *netfault.Proxy) {
		f := db.patientFence(t, sqlfence.Config{})
		slow := make(chan error, 1)
		stalled := make(chan struct{})
		go func() {
			slow <- f.Do(asHolder(t, 33), far, guard, func(tx *sql.Tx) error {
				err := insert(db, "slow")(tx)
				proxy.StallRequests()
				close(stalled)
				return err
			})
		}()
		<-stalled

		next := make(chan error, 1)
		var count string
		go func() {
			next <- f.Do(asHolder(t, 34), db, guard, func(tx *sql.Tx) error {
				return tx.QueryRow("SELECT COUNT(*) FROM records").Scan(&count)
			})
		}()
		db.awaitWaiter(t)

		proxy.Pass()
		if err := <-slow; err != nil {
			t.Error(err)
		}
		if err := <-next; err != nil || count != "1" {
			t.Errorf("the next holder sees %s records, %v, want 1", count, err)
		}
	})
}

// An overtaken holder is refused, and is cut off before it can roll back.
func TestRefusedHolderKeepsNobodyOut(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.patientFence(t, sqlfence.Config{})
		if err := f.Do(asHolder(t, 34), db, guard, insert(db, "a")); err != nil {
			t.Fatal(err)
		}
		wantCode(t, "the late holder", execAll(db.call("advance", "'"+guard+"', 33"))(db.begin(t, sql.LevelDefault)), "FL001")
		if err := f.Do(asBoundedHolder(t, 34), db, guard, insert(db, "b")); err != nil {
			t.Errorf("the holder: %v", err)
		}
	})
}

// A connection lost before the commit does not make the outcome uncertain.
func TestCutBeforeTheCommitIsCertain(t *testing.T) {
	eachProxiedServer(t, func(t *testing.T, db, far *database, proxy *netfault.Proxy) {
		f := db.fence(t, sqlfence.Config{})
		err := f.Do(asHolder(t, 33), far, guard, func(tx *sql.Tx) error {
			proxy.Reset()
			return insert(db, "a")(tx)
		})
		if err == nil || errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("got %v, want an error other than ErrUncertain", err)
		}

		proxy.Refuse()
		proxy.Reset()
		if err := f.Do(asHolder(t, 33), far, guard, insert(db, "a")); err == nil || errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("without a connection: got %v, want an error other than ErrUncertain", err)
		}

		proxy.Pass()
		if got := db.count(t); got != "0" {
			t.Errorf("%s records, want none", got)
		}
	})
}

// PostgreSQL's own answer to a commit is certain.
func TestRefusedCommitIsCertain(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	db.exec(t, "CREATE TABLE parents (id INT PRIMARY KEY)",
		"CREATE TABLE children (parent INT REFERENCES parents DEFERRABLE INITIALLY DEFERRED)")
	err := f.Do(asHolder(t, 33), db, guard, execAll("INSERT INTO children VALUES (1)"))
	if err == nil || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want the constraint's error, not ErrUncertain", err)
	}
}

// The fence works with driver parameters that change an upsert's result, or how values are encoded.
func TestDriverParameters(t *testing.T) {
	for _, c := range []struct {
		dialect sqlfence.Dialect
		option  string
	}{
		{sqlfence.MySQL, "clientFoundRows=true"},
		{sqlfence.MySQL, "interpolateParams=true"},
		{sqlfence.MySQL, "interpolateParams=true&clientFoundRows=true&parseTime=true&multiStatements=true"},
		{sqlfence.MySQL, "charset=latin1"},
		{sqlfence.MySQL, "sql_mode=%27ANSI_QUOTES,NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES%27"},
		{sqlfence.PostgreSQL, "default_query_exec_mode=simple_protocol"},
		{sqlfence.PostgreSQL, "default_query_exec_mode=exec"},
		{sqlfence.PostgreSQL, "default_query_exec_mode=cache_describe"},
		{sqlfence.SQLite, "_txlock=immediate"},
	} {
		t.Run(string(c.dialect)+" "+c.option, func(t *testing.T) {
			dsn := open(t, c.dialect).dsn
			sign := "?"
			if strings.Contains(dsn, "?") {
				sign = "&"
			}
			db := connect(t, c.dialect, dsn+sign+c.option)
			f := db.fence(t, sqlfence.Config{})

			const name = "é🔒 'x"
			do := func(token fencing.Token) error {
				ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: name, Token: token})
				return f.Do(ctx, db, name, func(*sql.Tx) error { return nil })
			}

			const high = 1<<53 + 1
			for _, token := range []fencing.Token{high - 1, high - 1, high, high} {
				if err := do(token); err != nil {
					t.Errorf("token %v: %v", token, err)
				}
			}
			if err := do(high - 1); !errors.Is(err, fencing.ErrStale) {
				t.Errorf("a lower token: got %v, want ErrStale", err)
			}
			if got, err := f.Highest(t.Context(), db, name); err != nil || got != high {
				t.Errorf("the fence stands at %v, %v, want %v", got, err, fencing.Token(high))
			}
		})
	}
}

// A successor gets past an overtaken holder even if its pool has a single connection with its own
// lock timeout. fn then runs with that timeout.
func TestSuccessorWithALockTimeout(t *testing.T) {
	t.Parallel()
	for dialect, option := range map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: "&lock_timeout=300001",
		sqlfence.MySQL:      "?innodb_lock_wait_timeout=300001",
	} {
		t.Run(string(dialect), func(t *testing.T) {
			db := open(t, dialect)
			f := db.fence(t, sqlfence.Config{})
			poolOfOne := connect(t, dialect, db.dsn+option)
			poolOfOne.SetMaxOpenConns(1)

			err := f.Do(asHolder(t, 33), db, guard, func(tx *sql.Tx) error {
				show := map[sqlfence.Dialect]string{
					sqlfence.PostgreSQL: "SHOW lock_timeout",
					sqlfence.MySQL:      "SELECT @@innodb_lock_wait_timeout",
				}
				ctx, cancel := context.WithTimeout(asHolder(t, 34), 30*time.Second)
				defer cancel()
				var timeout string
				err := f.Do(ctx, poolOfOne, guard, func(tx *sql.Tx) error {
					return errors.Join(tx.QueryRow(show[dialect]).Scan(&timeout), insert(db, "successor")(tx))
				})
				if err != nil || strings.TrimSuffix(timeout, "ms") != "300001" {
					t.Errorf("the successor: got %v with timeout %q, want nil with 300001", err, timeout)
				}
				return insert(db, "late")(tx)
			})

			if err == nil || db.count(t) != "1" {
				t.Errorf("got %v and %s records, want an error and the successor's", err, db.count(t))
			}
		})
	}
}

// A holder from before a restore waits for a slow holder from after it, whose token is higher overall but
// smaller in its low 32 bits. The waiter neither evicts the newer holder nor abandons its own session.
func TestWaitingHarmsNobody(t *testing.T) {
	for dialect, id := range map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: "SELECT pg_backend_pid()",
		sqlfence.MySQL:      "SELECT CONNECTION_ID()",
	} {
		t.Run(string(dialect), func(t *testing.T) {
			db := open(t, dialect)
			f := db.fence(t, sqlfence.Config{})
			pool := connect(t, dialect, db.dsn)
			session := pool.value(t, id)

			old := make(chan error, 1)
			err := f.Do(asHolder(t, 1<<50+1), db, guard, func(tx *sql.Tx) error {
				go func() { old <- f.Do(asHolder(t, 33), pool, guard, insert(db, "old")) }()
				db.awaitSecondWait(t)
				return insert(db, "new")(tx)
			})

			if refusal := <-old; err != nil || !errors.Is(refusal, fencing.ErrStale) {
				t.Errorf("got %v for the new holder and %v for the old one, want nil and ErrStale", err, refusal)
			}
			if got := pool.value(t, id); got != session {
				t.Errorf("the waiter has session %s, want still %s", got, session)
			}
		})
	}
}

// A commit is applied, but its answer is lost. Nothing that happens before Do returns makes that a refusal.
func TestLostCommitThenAnotherFault(t *testing.T) {
	eachProxiedServer(t, func(t *testing.T, db, far *database, proxy *netfault.Proxy) {
		f := db.fence(t, sqlfence.Config{})
		for i, c := range []struct {
			name string
			then func(cancel context.CancelCauseFunc)
		}{
			{"the lock is lost", func(cancel context.CancelCauseFunc) { cancel(fencing.ErrNotHeld) }},
			{"a newer holder passes", func(context.CancelCauseFunc) { require.NoError(t, f.Do(asHolder(t, 35), db, guard, execAll())) }},
			{"the fence is lost", func(context.CancelCauseFunc) { db.exec(t, "DELETE FROM "+db.table("fence")) }},
		} {
			ctx, cancel := context.WithCancelCause(asHolder(t, fencing.Token(33+i)))
			defer cancel(nil)
			db.exec(t, "DELETE FROM records")

			result := make(chan error, 1)
			var before atomic.Int64
			go func() {
				result <- f.Do(ctx, far, guard, func(tx *sql.Tx) error {
					activeTap.Store(&tap{"COMMIT", func() {
						before.Store(proxy.BytesDown())
						proxy.DropReplies()
					}})
					return insert(db, "a")(tx)
				})
			}()

			require.Eventually(t, require.Timeout, 5*time.Millisecond, "the commit is applied", func() bool { return db.count(t) == "1" })
			require.NoError(t, proxy.AwaitDown(t.Context(), before.Load()+1))
			c.then(cancel)
			proxy.Reset()
			proxy.Pass()

			if err := <-result; !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrStale) {
				t.Errorf("%s: got %v, want ErrUncertain and not ErrStale", c.name, err)
			}
		}
	})
}
