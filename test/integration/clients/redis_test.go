//go:build system

package main

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// TestRedisGuideInPython is the short form of TestRedisGuide, which needs more libraries.
func TestRedisGuideInPython(t *testing.T) {
	dir := t.TempDir()
	page := docpage.Read(t, filepath.Join(root, "docs/guides/redis.md"))
	runRedisGuide(t, dir, map[string][]string{"redis-py": buildPythonRedisWorker(t, dir, page)})
}

// runRedisGuide runs workers in dir, against one Redis and against a Redis Cluster. A worker takes these lines:
//
//	connect node|cluster PORT    connects to Redis, or to a Redis Cluster
//	lock NAME                    answers with the token
//	COMMAND KEY ARGUMENT...      calls fenced with the last lock
func runRedisGuide(t *testing.T, dir string, commands map[string][]string) {
	r := sharedRig(t)
	cluster := require.Must(r.startCluster(clusterConfig{}))(t)
	t.Cleanup(cluster.close)
	operator := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints, RequestTimeout: testTimeout}))(t)
	defer operator.Close()

	variables := append(r.variables(), "FENCELOCK_HTTP="+cluster.HTTP[0], "FENCELOCK_CLIENT_ENDPOINTS="+cluster.Endpoints[0])
	programs := map[string]*worker{}
	for name, command := range commands {
		inDir := append([]string{"env", "-C", dir}, command...)
		programs[name] = startWorker(t, language{name: name, command: inDir}, patient, nil, variables...)
	}

	for kind, server := range map[string]*servers.Server{
		"node":    servers.StartRedis(t, "--appendonly", "no"),
		"cluster": servers.StartRedisCluster(t),
	} {
		s := newRedisScenario(t, kind, server, operator)
		s.script = require.File(t, dir, "fenced.lua")
		for name, w := range programs {
			w.do(ok, "connect", kind, s.proxyPort)
			token := w.do(ok, "lock", s.key(name))
			s.useKeys(name, w)
			s.useHash(name, w)
			s.shareToken(name, w, token)
			s.loseReplies(name, w)
		}
		s.runDemo(programs)

		programs["redis-py"].do(ok, "deposit", "10")
		programs["redis-py"].do(ok, "deposit", "20")
		s.wantValue("balance:42", "30")
	}
}

// redisScenario is one Redis, which the workers reach through a proxy.
type redisScenario struct {
	t         *testing.T
	kind      string        // "node" or "cluster"
	rdb       *redis.Client // bypasses the proxy
	proxy     *netfault.Proxy
	proxyPort string
	operator  *client.Client
	script    string
}

func newRedisScenario(t *testing.T, kind string, server *servers.Server, operator *client.Client) *redisScenario {
	t.Helper()
	s := &redisScenario{t: t, kind: kind, proxy: netfault.New(t, server.Addr()), operator: operator}
	s.rdb = redis.NewClient(&redis.Options{Addr: server.Addr(), ReadTimeout: testTimeout})
	t.Cleanup(func() { _ = s.rdb.Close() })

	// A cluster client connects to the port that the node announces.
	_, s.proxyPort, _ = strings.Cut(s.proxy.Addr(), ":")
	require.NoError(t, s.rdb.ConfigSet(t.Context(), "cluster-announce-port", s.proxyPort).Err())
	return s
}

// key returns a name for a key or a lock, which no other scenario uses.
func (s *redisScenario) key(parts ...string) string { return s.kind + ":" + strings.Join(parts, ":") }

// useKeys checks that a client's helper serves keys with and without a hash tag. The script would refuse a helper
// that gave a key another fence than the other helpers do.
func (s *redisScenario) useKeys(name string, w *worker) {
	plain := s.key(name)
	for _, key := range []string{plain, "{" + plain + "}", "{" + plain + "}:cart", "{" + plain} {
		w.do(ok, "SET", key, "1")
		s.wantValue(key, "1")
	}

	for _, key := range []string{plain + "}", plain + "{}"} {
		if s.kind == "node" {
			w.do(ok, "SET", key, "1")
		} else {
			s.wantError(w, "(?i)slot", "SET", key, "1")
		}
	}

	s.wantError(w, "compute, and SET", "INCRBY", plain, "10")
	s.wantValue(plain, "1")
}

// useHash checks that a client's helper passes on each type of reply.
func (s *redisScenario) useHash(name string, w *worker) {
	key := s.key(name, "hash")
	for _, step := range []struct{ command, want string }{
		{"GET", `None|null|redis: nil`},
		{"HGETALL", `(\[\])?`},
		{"HSET 7 8", `1`},
		{"HGETALL", `\W*7\W+8\W*`},
		{"HMGET 6 7", `\[?(None|null|<nil>)?\W+8\W*`},
		{"DEL", `1`},
		{"DEL", `0`},
		{"SET 1 XX", `None|null|redis: nil`},
	} {
		words := strings.Fields(step.command)
		w.send(slices.Insert(words, 1, key)...)
		if _, got := w.expect(ok, failed); !regexp.MustCompile("^(" + step.want + ")$").MatchString(got) {
			s.t.Errorf("%s, %s: got %q, want %s", key, step.command, got, step.want)
		}
	}
}

// holdWrite lets a worker draw the number for a SET, and holds up the request that has this number.
func (s *redisScenario) holdWrite(w *worker, key, value string) {
	s.t.Helper()
	drawn := func() string { return s.rdb.HGet(s.t.Context(), "fence:order:fence:{"+key+"}", "drawn").Val() }
	before := drawn()
	s.proxy.StallReplies()
	w.send("SET", key, value)
	require.Eventually(s.t, testTimeout, time.Millisecond, "a number is drawn for "+key, func() bool { return drawn() != before })

	sent := s.proxy.BytesUp()
	s.proxy.StallRequests()
	require.Eventually(s.t, testTimeout, time.Millisecond, "the write to "+key+" is sent", func() bool {
		return s.proxy.BytesUp() > sent+int64(3*len(key)) // its three keys; some clients send only the script's digest
	})
}

// shareToken lets another process with the worker's token overtake its write, and then delivers late copies of every request.
func (s *redisScenario) shareToken(name string, w *worker, token string) {
	key := s.key(name, "shared")
	keys := []string{"fence:{" + key + "}", "fence:order:fence:{" + key + "}", key}
	set := func(number any, value string) *redis.Cmd {
		return s.rdb.Eval(s.t.Context(), s.script, keys, token, number, "SET", value)
	}

	s.holdWrite(w, key, "110")
	number := require.Must(set(0, "105").Slice())(s.t)[0]
	require.NoError(s.t, set(number, "105").Err())
	s.wantValue(key, "105")
	s.proxy.Pass()
	w.expect(ok)
	s.wantValue(key, "110")

	w.do(ok, "SET", key, "120")
	for number := range 5 { // the request for a number, and the four that have been drawn
		_ = set(number, "110").Err()
		s.wantValue(key, "120")
	}
}

// loseReplies lets Redis apply a deposit, and then ends the connection in place of the reply.
func (s *redisScenario) loseReplies(name string, w *worker) {
	for ending, end := range map[string]func(){"reset": s.proxy.Reset, "closed": s.proxy.Disconnect} {
		for _, overtaken := range []bool{false, true} {
			key := s.key(name, ending, fmt.Sprint("overtaken=", overtaken))
			require.NoError(s.t, s.rdb.Set(s.t.Context(), key, 100, 0).Err())
			s.mustRead(w, key, "100")

			s.holdWrite(w, key, "110")
			s.proxy.StallReplies()
			require.Eventually(s.t, testTimeout, time.Millisecond, key+" is written", func() bool {
				return s.rdb.Get(s.t.Context(), key).Val() == "110"
			})
			balance := "110"
			if overtaken { // as if by the holder of the next token, who deposits 20
				require.NoError(s.t, s.rdb.Incr(s.t.Context(), "fence:{"+key+"}").Err())
				balance = "130"
				require.NoError(s.t, s.rdb.Set(s.t.Context(), key, balance, 0).Err())
			}
			end()
			s.proxy.Pass()

			// The client either resends the command or reports the broken connection, but it must not hang.
			got, text := w.expect(ok, failed)
			s.t.Logf("%s: %s %s", key, got, text)
			stale := strings.Contains(text, "STALE")
			if overtaken && got == ok || stale != strings.Contains(text, "may have been applied") || stale && !overtaken {
				s.t.Errorf("%s: got %s %q, which is not what happened to the deposit", key, got, text)
			}

			// The client recovers, and whatever it still had to send does no harm.
			s.mustRead(w, s.key(name), "1")
			s.wantValue(key, balance)
		}
	}
}

// runDemo runs both cases of the demo between every two clients.
func (s *redisScenario) runDemo(programs map[string]*worker) {
	for first, a := range programs {
		for second, b := range programs {
			if a == b {
				continue
			}

			key := s.key("late-writer", first, second)
			s.overtake(a, b, key)
			b.do(ok, "SET", key, "120")
			s.wantError(a, "STALE", "SET", key, "110")
			s.wantValue(key, "120")

			key = s.key("crossing", first, second)
			s.overtake(a, b, key)
			s.wantError(a, "STALE", "SET", key, "110")
			s.wantValue(key, "100")
			b.do(ok, "SET", key, "120")
		}
	}
}

// overtake lets a read an existing key, and pauses it until b has taken the lock and read the key too.
func (s *redisScenario) overtake(a, b *worker, key string) {
	s.t.Helper()
	require.NoError(s.t, s.rdb.Set(s.t.Context(), key, 100, 0).Err())
	older := require.Must(fencing.ParseToken(a.do(ok, "lock", key)))(s.t)
	s.mustRead(a, key, "100")

	a.pause()
	require.NoError(s.t, s.operator.Break(s.t.Context(), client.Claim{Lock: key, Token: older}, "sooner than its TTL"))
	newer := b.do(ok, "lock", key)
	s.mustRead(b, key, "100")
	s.wantValue("fence:{"+key+"}", newer)
	a.signal(syscall.SIGCONT)
}

// mustRead reads a key through a worker. It retries, because some clients notice a broken connection only when they use it.
func (s *redisScenario) mustRead(w *worker, key, want string) {
	s.t.Helper()
	require.Eventually(s.t, testTimeout, 10*time.Millisecond, key+" can be read", func() bool {
		w.send("GET", key)
		got, text := w.expect(ok, failed)
		if got == ok && text != want {
			s.t.Fatalf("GET %s: got %q, want %q", key, text, want)
		}
		return got == ok
	})
}

func (s *redisScenario) wantError(w *worker, pattern string, command ...string) {
	s.t.Helper()
	if got := w.do(failed, command...); !regexp.MustCompile(pattern).MatchString(got) {
		s.t.Fatalf("%v: got %q, want an error like %q", command, got, pattern)
	}
}

func (s *redisScenario) wantValue(key, want string) {
	s.t.Helper()
	if got, err := s.rdb.Get(s.t.Context(), key).Result(); got != want {
		s.t.Fatalf("%s: got %q (error: %v), want %q", key, got, err, want)
	}
}

// buildPythonRedisWorker saves the page's script and its worker for Python in dir, and returns the command that runs the worker.
func buildPythonRedisWorker(t *testing.T, dir string, page *docpage.Page) []string {
	needPython(t)
	save(t, dir, "fenced.lua", page.Code(t, "The script", "lua"))
	return []string{python, save(t, dir, "main.py", page.Code(t, "redis-py", "python")+pythonRedisWorker)}
}

const pythonRedisWorker = `
import sys

from redis import Redis, RedisCluster

for line in sys.stdin:
    command, *args = line.split()
    try:
        if command == "connect":
            redis = (RedisCluster if args[0] == "cluster" else Redis)(host="127.0.0.1", port=int(args[1]), decode_responses=True)
            reply = ""
        elif command == "lock":
            lock = fencelock.acquire(args[0])
            reply = lock.token
        elif command == "deposit":
            reply = deposit(redis, int(args[0]))
        else:
            reply = fenced(redis, lock, command, *args)
        print("ok", reply, flush=True)
    except Exception as error:
        print("failed", error, flush=True)
`
