package clients

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/test/require"
	"github.com/fencelock/fencelock/test/servers"
	"github.com/fencelock/fencelock/test/skip"
)

func TestMain(m *testing.M) { servers.Main(m) }

const guard = "accounts/42"

// member serves the HTTP API as a member does, and can lose answers.
type member struct {
	*httptest.Server
	lose atomic.Int32 // how many
}

func serve(t testing.TB, endpoints ...string) *member {
	t.Helper()
	api, err := gateway.New(gateway.Config{Client: client.Config{Endpoints: endpoints}})
	require.NoError(t, err)
	m := &member{}
	m.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/cluster" || m.lose.Add(-1) < 0 {
			api.ServeHTTP(w, r)
			return
		}
		api.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(func() {
		m.CloseClientConnections()
		if err := api.Close(); err != nil {
			t.Error(err)
		}
		m.Close()
	})
	return m
}

func second[A any](_ A, err error) error { return err }

func each(t *testing.T, test func(t *testing.T, language string, endpoints []string, locks *client.Client)) {
	fast := clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond}
	endpoints := clustertest.StartConfig(t, fast).Endpoints()
	locks, err := client.New(client.Config{Endpoints: endpoints})
	require.NoError(t, err)
	t.Cleanup(func() { locks.Close() })
	for language := range interpreters {
		t.Run(language, func(t *testing.T) { test(t, language, endpoints, locks) })
	}
}

// Requests whose answers are lost are retried on the next member, and take effect once.
func TestLostAnswers(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, locks *client.Client) {
		a, b := serve(t, endpoints...), serve(t, endpoints...)
		p := start(t, language, a.URL, b.URL)
		a.lose.Store(1)
		p.must("lock", guard, "15", "30")
		if info, err := locks.Inspect(t.Context(), guard); err != nil || len(info.Holders) != 1 || len(info.Waiters) != 0 {
			t.Errorf("after a lost answer: got %+v, %v; want one holder", info, err)
		}
		p.must("put", "balance", "100")
		for _, m := range []*member{a, b} { // the client stays with one of them
			m.lose.Store(1)
		}
		p.must("put", "balance", "110")
		if got := p.must("get", "balance"); got != "110" {
			t.Errorf("got %s, want 110", got)
		}
		p.must("unlock")
	})
}

// A write gets no answer while the lock is still renewed. It is not applied after the next read.
func TestReadDecidesAnUncertainWrite(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, _ *client.Client) {
		m := serve(t, endpoints...)
		var delaying, refusing atomic.Bool
		var late atomic.Pointer[http.Request]
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch write := r.Method == http.MethodPut && r.URL.Query().Has("key"); {
			case write && delaying.Swap(false):
				late.Store(r.Clone(context.WithoutCancel(r.Context())))
				panic(http.ErrAbortHandler)
			case write && refusing.Load(): // which says nothing about the delayed copy
				w.WriteHeader(http.StatusTooManyRequests)
			default:
				m.Config.Handler.ServeHTTP(w, r)
			}
		}))
		defer proxy.Close()
		p := start(t, language, proxy.URL)
		p.must("lock", guard, "30", "30")
		p.must("put", "balance", "100")
		p.tell("put", "balance", strings.Repeat("9", 32<<20)) // not uncertain, although a member would hang up on it
		p.hear("FencelockError")
		delaying.Store(true)
		refusing.Store(true)
		p.tell("put", "balance", "090")
		p.hear("UncertainError")
		p.tell("get", "balance")
		p.hear("UncertainError")
		refusing.Store(false)
		seen := p.must("get", "balance")
		late.Load().Body = io.NopCloser(strings.NewReader("090"))
		m.Config.Handler.ServeHTTP(httptest.NewRecorder(), late.Load())
		if now := p.must("get", "balance"); now != seen {
			t.Errorf("read %q, and %q after the write has arrived", seen, now)
		}
		p.must("put", "balance", "110")
		p.must("unlock")
	})
}

// A waiter whose member goes away keeps its queue position on the next member.
func TestPlaceInTheQueue(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, locks *client.Client) {
		a, b := serve(t, endpoints...), serve(t, endpoints...)
		holder, err := locks.Lock(t.Context(), guard)
		require.NoError(t, err)
		first, second := start(t, language, a.URL, b.URL), start(t, language, b.URL)
		for i, p := range []*worker{first, second} {
			p.tell("lock", guard, "15", "60")
			require.Eventually(t, 30*time.Second, 5*time.Millisecond, "the worker is in the queue", func() bool {
				info, err := locks.Inspect(t.Context(), guard)
				return err == nil && len(info.Waiters) == i+1
			})
		}
		a.CloseClientConnections()
		a.Listener.Close()
		require.NoError(t, holder.Unlock(t.Context()))
		first.hear("ok")
		first.must("unlock")
		second.hear("ok")
		second.must("unlock")
	})
}

// Endpoints of two clusters are refused, in any order, and although another endpoint hangs.
func TestTwoClusters(t *testing.T) {
	other := clustertest.Start(t, 1).Endpoints()
	each(t, func(t *testing.T, language string, endpoints []string, _ *client.Client) {
		a, b := serve(t, endpoints...).URL, serve(t, other...).URL
		hung := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
		t.Cleanup(hung.Close)
		for _, urls := range [][]string{{a, b}, {hung.URL, b, a}} {
			p := start(t, language, urls...)
			for range 2 {
				p.tell("lock", guard, "15", "0")
				if got := p.hear("FencelockError"); !strings.Contains(got, "two clusters") {
					t.Errorf("got %q, want a refusal of two clusters", got)
				}
			}
		}
	})
}

// A hung member delays only the first lock. Each use of headers names a new request.
func TestHungMemberAndHeaders(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, _ *client.Client) {
		var asked atomic.Int32
		hung := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			asked.Add(1)
			select {
			case <-r.Context().Done():
			case <-time.After(10 * time.Second):
				t.Error("the client still waits for a hung member after 10 s")
			}
		}))
		defer hung.Close()
		p := start(t, language, hung.URL, serve(t, endpoints...).URL)
		for range 4 {
			sequencer := p.must("lock", guard, "15", "60")
			if a, b := p.must("headers"), p.must("headers"); a == b || !strings.HasPrefix(a, sequencer+" ") {
				t.Errorf("got the headers %q and %q, want %s with two request names", a, b, sequencer)
			}
			p.must("unlock")
		}
		if n := asked.Load(); n >= 4 { // a slow answer from the other member may cause a second request
			t.Errorf("the hung member got %d requests for 4 locks, want fewer", n)
		}
	})
}

// A process that was stopped for longer than its ttl learns that it has lost the lock.
func TestLoss(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, locks *client.Client) {
		p := start(t, language, serve(t, endpoints...).URL)
		p.must("lock", guard, "5", "30")
		p.must("put", "balance", "100")
		p.tell("lock", guard, "5", "0")
		p.hear("LockedError")
		require.NoError(t, p.process.Signal(syscall.SIGSTOP))
		err := locks.Do(t.Context(), guard, func(ctx context.Context, l *client.Lock) error {
			_, err := l.KV().Put(ctx, "balance", []byte("90"))
			return err
		})
		require.NoError(t, errors.Join(err, p.process.Signal(syscall.SIGCONT)))
		p.tell("put", "balance", "110")
		p.hear("LostError")
		p.tell("unlock")
		p.hear("LostError")
	})
}

// A lock is renewed for as long as the work takes.
func TestRenewal(t *testing.T) {
	each(t, func(t *testing.T, language string, endpoints []string, locks *client.Client) {
		p := start(t, language, serve(t, endpoints...).URL)
		p.must("lock", guard, "4", "30")
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		defer cancel()
		if _, err := locks.Lock(ctx, guard); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("another client waits for longer than the TTL: got %v, want a timeout", err)
		}
		p.must("put", "balance", "100")
		p.must("unlock")
	})
}

// A proxy's errors are not problem documents, and an object that two threads share must not
// give one of them the other's token.
func TestMisuseOfPython(t *testing.T) {
	const program = `
import fencelock, http.server, threading
class Proxy(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(404 if self.command == "GET" else 400)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b'{"message": "no"}')
    do_DELETE = do_GET = do_POST
server = http.server.HTTPServer(("127.0.0.1", 0), Proxy)
threading.Thread(target=server.serve_forever, daemon=True).start()
client = fencelock.Client(f"http://127.0.0.1:{server.server_port}")
try:
    client._send("GET", "kv/a", {"key": "balance"}, until=0)
except fencelock.FencelockError as error:
    assert "404" in str(error), error
else:
    raise AssertionError("a proxy's 404 was taken for a missing record")
lock = client.lock("a")
for want in "400", "again":
    try:
        lock.__enter__()
    except fencelock.FencelockError as error:
        assert want in str(error), error
    else:
        raise AssertionError(want)
`
	run(t, interpreters["Python"].command("", "-c", program))
}

// The first example on each page runs unmodified, and all add to one balance.
func TestDocumentation(t *testing.T) {
	want := 0
	each(t, func(t *testing.T, language string, endpoints []string, locks *client.Client) {
		text := require.File(t, "../../../../docs/"+strings.ToLower(language)+".md")
		_, example, _ := strings.Cut(text, "```")
		_, example, _ = strings.Cut(example, "\n")
		example, _, _ = strings.Cut(example, "```")
		example = strings.Replace(example, `from "fencelock"`, `from "../../../../client/js/fencelock.js"`, 1)
		cmd := interpreters[language].command(serve(t, endpoints...).URL, append(interpreters[language].eval, example)...)
		run(t, cmd)
		want += 10
		err := locks.Do(t.Context(), guard, func(ctx context.Context, l *client.Lock) error {
			balance, err := l.KV().Get(ctx, "balance")
			if string(balance.Value) != strconv.Itoa(want) {
				t.Errorf("the balance is %q, want %d", balance.Value, want)
			}
			return err
		})
		require.NoError(t, err)
	})
}

func TestTypesOfPython(t *testing.T) {
	run(t, exec.Command("mypy", "--strict", "--cache-dir", os.DevNull, "../../../../client/python/fencelock"))
}

// database is a database shared by Go and the workers.
type database struct {
	dialect   sqlfence.Dialect
	driver    string
	published string                                   // how its SQL begins in docs/fencing.md
	restored  string                                   // is true if the session has its own lock timeout
	others    []string                                 // drivers of the other languages
	dsn       func(t testing.TB) (dsn, address string) // address is for Python
}

var databases = []database{
	{sqlfence.PostgreSQL, "pgx", "-- PostgreSQL", "current_setting('lock_timeout') = '77s'",
		[]string{"Python/psycopg", "Python/psycopg2", "JavaScript/pg", "JavaScript/-"},
		func(t testing.TB) (string, string) {
			dsn := servers.Postgres(t)
			return dsn, dsn
		}},
	{sqlfence.MySQL, "mysql", "-- MySQL", "@@innodb_lock_wait_timeout = @@global.innodb_lock_wait_timeout",
		[]string{"Python/pymysql", "Python/MySQLdb", "JavaScript/-"},
		func(t testing.TB) (string, string) {
			dsn := servers.MariaDB(t)
			cfg, err := mysql.ParseDSN(dsn)
			require.NoError(t, err)
			return dsn, strings.Replace(cfg.Addr, ":", ",", 1) + "," + cfg.DBName
		}},
	{sqlfence.SQLite, "sqlite", "-- SQLite", "true", []string{"Python/sqlite3", "JavaScript/-"},
		func(t testing.TB) (string, string) {
			path := filepath.Join(t.TempDir(), "db")
			return "file:" + path + "?_pragma=busy_timeout(30000)&_pragma=recursive_triggers(1)", path
		}},
}

// Holders in Go and in the other languages shut each other out of a database, in which
// every write must have passed the fence.
func TestFencesInDatabases(t *testing.T) {
	for _, d := range databases {
		for _, other := range d.others {
			t.Run(string(d.dialect)+"/"+other, func(t *testing.T) { testFence(t, d, other) })
		}
	}
}

// runPublished runs the SQL of docs/fencing.md on one connection.
func runPublished(t testing.TB, db *sql.DB, beginning string) {
	t.Helper()
	text := require.File(t, "../../../../docs/fencing.md")
	_, text, found := strings.Cut(text, "```sql\n"+beginning)
	if !found {
		t.Fatalf("docs/fencing.md has no SQL that begins with %q", beginning)
	}
	block, _, _ := strings.Cut(text, "```")
	_, block, _ = strings.Cut(block, "\n")
	conn, err := db.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	for statement := range strings.SplitSeq(regexp.MustCompile(` *-- .*`).ReplaceAllString(block, ""), ";\n") {
		statement = strings.TrimSpace(statement)
		if statement == "" {
			continue
		}
		rows, err := read(t.Context(), conn, statement)
		if err != nil || strings.HasPrefix(statement, "SELECT") && len(rows) != 1 {
			t.Fatalf("%s: got %v, %v", statement, rows, err)
		}
	}
}

// findDrivers lets workers load Debian's drivers pg and mysql. Their packages depend on
// Debian's own Node.js, but their files work with any.
func findDrivers(t testing.TB) {
	t.Helper()
	dir := t.TempDir()
	const packages = "node-pg node-split2 node-mysql node-bignumber node-readable-stream node-safe-buffer node-inherits " +
		"node-string-decoder node-util-deprecate node-core-util-is"
	cmd := exec.Command("sh", "-c", "apt-get -qq download "+packages+" && for package in *.deb; do dpkg -x $package .; done")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		skip.Test(t, "no driver for Node.js: %v\n%s", err, out)
	}
	t.Setenv("NODE_PATH", filepath.Join(dir, "usr/share/nodejs"))
}

func testFence(t *testing.T, d database, other string) {
	language, driver, _ := strings.Cut(other, "/")
	if driver == "pg" {
		findDrivers(t)
	}
	dsn, address := d.dsn(t)
	t.Setenv("PGOPTIONS", "-c lock_timeout=77s -c default_transaction_isolation=serializable")
	db, err := sql.Open(d.driver, dsn)
	require.NoError(t, err)
	defer db.Close()
	fence, err := sqlfence.New(sqlfence.Config{Dialect: d.dialect})
	require.NoError(t, err)
	for _, statement := range []string{"CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)", "CREATE TABLE notes (id INT)"} {
		require.NoError(t, second(db.Exec(statement)))
	}
	inGo := func(token fencing.Token, statement string) error {
		return fence.Do(fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: token}), db, guard, func(tx *sql.Tx) error {
			_, err := tx.Exec(statement)
			return err
		})
	}
	runPublished(t, db, d.published)
	if highest, err := fence.Highest(t.Context(), db, guard); err != nil || highest != 1234 {
		t.Errorf("after the transaction in docs/fencing.md the fence stands at %v, %v; want 1234", highest, err)
	}
	err = errors.Join(
		fence.CreateTable(t.Context(), db),
		fence.Protect(t.Context(), db, sqlfence.Protection{Table: "accounts", Guard: guard}),
		inGo(2033, "INSERT INTO accounts VALUES (42, 100)"),
	)
	require.NoError(t, err)
	p := start(t, language)
	transact := func(token, want, statements string) {
		t.Helper()
		conn, err := db.Conn(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		p.db = conn
		p.tell("transact", string(d.dialect), driver, address, guard+"#"+token, statements)
		p.hear(want)
	}
	stall := func(token string) { // leaves a worker inside its transaction, for the next holder to evict
		if d.dialect != sqlfence.SQLite {
			transact(token, "stalled", "UPDATE accounts SET balance = 0;stall")
			p = start(t, language)
		}
	}
	withdraw := func(token, want string) {
		t.Helper()
		transact(token, want, "UPDATE accounts SET balance = balance - 10 WHERE "+d.restored+";overlap")
	}
	const inGoToo = "UPDATE accounts SET balance = balance - 1"
	withdraw("2033", "ok")
	if d.dialect == sqlfence.PostgreSQL { // a commit while the worker waits at the fence causes error 40001
		tx, err := db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, second(tx.Exec("UPDATE fencelock_fence SET token = token")))
		go tx.ExecContext(t.Context(),
			"DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP PERFORM pg_sleep(0.01); END LOOP; END $$; COMMIT")
	}
	withdraw("2034", "ok")
	if err := inGo(2033, inGoToo); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("an overtaken holder in Go: got %v, want ErrStale", err)
	}
	stall("2034")
	require.NoError(t, inGo(2035, inGoToo))
	withdraw("2034", "LostError")
	stall("4294967295") // differs from the next token only in the high 32 bits
	withdraw("9223372036854775807", "ok")
	withdraw("9223372036854775806", "LostError")
	if d.dialect == sqlfence.MySQL { // it ends a transaction by itself after a deadlock
		transact("9223372036854775807", "FencelockError", "ROLLBACK;INSERT INTO notes VALUES (1)")
	}
	var balance, notes int
	const query = "SELECT balance, (SELECT COUNT(*) FROM notes) FROM accounts"
	if err := db.QueryRow(query).Scan(&balance, &notes); err != nil || balance != 69 || notes != 0 {
		t.Errorf("the balance is %d, and there are %d notes, %v; want 69 and 0", balance, notes, err)
	}
}

// A full store plainly refuses a lock, but may have applied the write that filled it.
func TestFullStore(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	api := serve(t, cluster.Endpoints()...)
	for language := range interpreters {
		t.Run(language, func(t *testing.T) {
			holder, late := start(t, language, api.URL), start(t, language, api.URL)
			holder.must("lock", language, "30", "30")
			cluster.SetFull(t, true)
			defer cluster.SetFull(t, false)
			holder.tell("put", "balance", "1")
			holder.hear("UncertainError")
			late.tell("lock", guard, "30", "30")
			if got := late.hear("FencelockError"); !strings.Contains(got, "store is full") {
				t.Errorf("got %q, want that the store is full", got)
			}
		})
	}
}
