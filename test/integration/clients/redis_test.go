//go:build release

package main

import (
	"fmt"
	"os"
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
	"github.com/fencelock/fencelock/test/internal/workers"
)

// TestRedisGuide runs the code of docs/guides/redis.md in every Redis client of that page, with the client's default settings.
// The tests of the script in test/docs cover its edge cases.
func TestRedisGuide(t *testing.T) {
	r := sharedRig(t)
	cluster := require.Must(r.startCluster(clusterConfig{}))(t)
	t.Cleanup(cluster.close)
	operator := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints, RequestTimeout: testTimeout}))(t)
	defer operator.Close()

	dir := t.TempDir()
	variables := append(r.variables(), "FENCELOCK_HTTP="+cluster.HTTP[0], "FENCELOCK_CLIENT_ENDPOINTS="+cluster.Endpoints[0])
	programs := map[string]*worker{}
	for name, command := range buildRedisWorkers(t, dir) {
		inDir := append([]string{"env", "-C", dir}, command...)
		programs[name] = startWorker(t, language{name: name, command: inDir}, patient, nil, variables...)
	}

	for kind, server := range map[string]*servers.Server{
		"node":    servers.StartRedis(t, "--appendonly", "no"),
		"cluster": servers.StartRedisCluster(t),
	} {
		s := newRedisScenario(t, kind, server, operator)
		for name, w := range programs {
			w.do(ok, "connect", kind, s.proxyPort)
			w.do(ok, "lock", s.key(name))
			s.useKeys(name, w)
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

// loseReplies lets Redis apply a deposit, and then ends the connection in place of the reply.
func (s *redisScenario) loseReplies(name string, w *worker) {
	for ending, end := range map[string]func(){"reset": s.proxy.Reset, "closed": s.proxy.Disconnect} {
		for _, overtaken := range []bool{false, true} {
			key := s.key(name, ending, fmt.Sprint("overtaken=", overtaken))
			require.NoError(s.t, s.rdb.Set(s.t.Context(), key, 100, 0).Err())
			s.mustRead(w, key, "100")

			s.proxy.StallReplies()
			w.send("SET", key, "110")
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

// buildRedisWorkers makes a worker of each client's block, and returns the commands that run them in dir. A worker takes these lines:
//
//	connect node|cluster PORT    connects to Redis, or to a Redis Cluster
//	lock NAME                    answers with the token
//	COMMAND KEY ARGUMENT...      calls fenced with the last lock
func buildRedisWorkers(t *testing.T, dir string) map[string][]string {
	needPython(t)
	needJavaScript(t)
	needJava(t)

	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/redis")))
	runIn(t, dir, nil, "npm", "ci")
	require.NoError(t, os.Symlink(filepath.Join(root, "client/js/node_modules/fencelock"), filepath.Join(dir, "node_modules/fencelock")))
	runIn(t, dir, []string{workers.MavenOptions()}, "mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies")

	page := docpage.Read(t, filepath.Join(root, "docs/guides/redis.md"))
	save(t, dir, "fenced.lua", page.Code(t, "The script", "lua"))
	goSource := save(t, dir, "main.go", goRedisWorker+page.Code(t, "go-redis", "go"))
	runIn(t, root, nil, "go", "build", "-ldflags=-s", "-o", filepath.Join(dir, "go-redis"), goSource)

	node := func(title, library, connect string) []string {
		source := fmt.Sprintf(connect, library) + page.Code(t, title, "js") + javaScriptRedisWorker
		return []string{"node", save(t, dir, library+".mjs", source)}
	}
	java := func(title, call string) []string {
		source := save(t, dir, title+".java", fmt.Sprintf(javaRedisWorker, page.Code(t, title, "java")+call))
		classPath := "target/dependency/*:" + os.Getenv("CLASSPATH")
		return slices.Concat([]string{"java"}, workers.JavaOptions(), []string{"-cp", classPath, source})
	}
	commands := map[string][]string{
		"go-redis":   {"./go-redis"},
		"redis-py":   {python, save(t, dir, "main.py", page.Code(t, "redis-py", "python")+pythonRedisWorker)},
		"ioredis-5":  node("ioredis", "ioredis5", connectIORedis),
		"ioredis-6":  node("ioredis", "ioredis", connectIORedis),
		"node-redis": node("node-redis", "redis", connectNodeRedis),
		"Jedis":      java("Jedis", callJedis),
		"Spring":     java("Spring", callSpringRedis),
	}

	if unused := page.Unused(); len(unused) > 0 {
		t.Errorf("no test runs these blocks: %q", unused)
	}
	return commands
}

const goRedisWorker = `package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/redis/go-redis/v9"
)

var script = string(must(os.ReadFile("fenced.lua")))

func main() {
	ctx := context.Background()
	locks := must(client.New(must(client.ConfigFromEnv())))

	var rdb redis.Scripter
	var lock *client.Lock
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch words := strings.Fields(lines.Text()); words[0] {
		case "connect":
			if address := "127.0.0.1:" + words[2]; words[1] == "cluster" {
				rdb = redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}})
			} else {
				rdb = redis.NewClient(&redis.Options{Addr: address})
			}
			fmt.Println("ok")
		case "lock":
			lock = must(locks.Acquire(ctx, words[1], client.Options{}))
			fmt.Println("ok", lock.Token())
		default:
			var args []any
			for _, word := range words[2:] {
				args = append(args, word)
			}
			if reply, err := fenced(ctx, rdb, lock.Token(), words[0], words[1], args...).Result(); err != nil {
				fmt.Println("failed", err)
			} else {
				fmt.Println("ok", reply)
			}
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
`

const pythonRedisWorker = `
import sys

from redis import Redis, RedisCluster

for line in sys.stdin:
    command, *args = line.split()
    try:
        if command == "connect":
            redis = (RedisCluster if args[0] == "cluster" else Redis)(host="127.0.0.1", port=int(args[1]))
            reply = ""
        elif command == "lock":
            lock = fencelock.acquire(args[0])
            reply = lock.token
        elif command == "deposit":
            reply = deposit(redis, int(args[0]))
        else:
            reply = fenced(redis, lock, command, *args).decode()
        print("ok", reply, flush=True)
    except Exception as error:
        print("failed", error, flush=True)
`

const connectIORedis = `import { Cluster, Redis } from %q
const connect = (cluster, host, port) => (cluster ? new Cluster([{ host, port }]) : new Redis(port, host))
`

// Without a listener for errors, node-redis ends the process when a connection breaks.
const connectNodeRedis = `import { createClient, createCluster } from %q
const connect = (cluster, host, port) => {
  const node = { socket: { host, port } }
  return (cluster ? createCluster({ rootNodes: [node] }) : createClient(node)).on("error", console.error).connect()
}
`

const javaScriptRedisWorker = `
import { readFileSync } from "node:fs"
import { createInterface } from "node:readline"
import { acquire } from "fencelock"

const script = readFileSync("fenced.lua", "utf8")
let redis, lock
for await (const line of createInterface({ input: process.stdin })) {
  const [command, key, ...args] = line.split(" ")
  try {
    if (command === "connect") {
      redis = await connect(key === "cluster", "127.0.0.1", Number(args[0]))
      console.log("ok")
    } else if (command === "lock") {
      lock = await acquire(key)
      console.log("ok", lock.token)
    } else {
      console.log("ok", String(await fenced(redis, lock, command, key, ...args.map(Number))))
    }
  } catch (error) {
    console.log("failed", error.message)
  }
}
`

const javaRedisWorker = `import io.github.fencelock.*;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.UnifiedJedis;

class RedisWorker {
    static String script;

    public static void main(String[] ignored) throws Exception {
        script = Files.readString(Path.of("fenced.lua"));
        var worker = new RedisWorker();
        Fencelock locks = Fencelock.fromEnvironment().build();

        TokenHolder lock = null;
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            try {
                if (words[0].equals("connect")) {
                    worker.connect(words[1].equals("cluster"), "127.0.0.1", Integer.parseInt(words[2]));
                    System.out.println("ok");
                } else if (words[0].equals("lock")) {
                    lock = locks.unfenced().lock(words[1], Duration.ofMinutes(1));
                    System.out.println("ok " + lock.token());
                } else {
                    System.out.println("ok " + worker.call(lock, words[0], words[1], Arrays.copyOfRange(words, 2, words.length)));
                }
            } catch (RuntimeException e) {
                System.out.println("failed " + Objects.requireNonNullElse(e.getCause(), e));
            }
        }
    }

%s}
`

const callJedis = `
UnifiedJedis redis;

void connect(boolean cluster, String host, int port) {
    redis = cluster ? new JedisCluster(new HostAndPort(host, port)) : new JedisPooled(host, port);
}

Object call(TokenHolder lock, String command, String key, String[] args) {
    return fenced(redis, lock, command, key, args);
}
`

const callSpringRedis = `
StringRedisTemplate redis;

void connect(boolean cluster, String host, int port) {
    var connections = cluster
            ? new LettuceConnectionFactory(new RedisClusterConfiguration().clusterNode(host, port))
            : new LettuceConnectionFactory(host, port);
    connections.start();
    redis = new StringRedisTemplate(connections);
}

Object call(TokenHolder lock, String command, String key, String[] args) {
    return fenced(redis, String.class, lock, command, key, args);
}
`
