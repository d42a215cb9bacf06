//go:build release

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// TestRedisGuide runs both cases of the demo between every two Redis clients of docs/guides/redis.md, with the page's code.
// TestRedisScript in test/docs covers the script's edge cases.
func TestRedisGuide(t *testing.T) {
	r := sharedRig(t)
	cluster := require.Must(r.startCluster(clusterConfig{}))(t)
	t.Cleanup(cluster.close)
	operator := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints, RequestTimeout: testTimeout}))(t)
	defer operator.Close()
	rdb := redis.NewClient(&redis.Options{Addr: r.redis.Addr(), ReadTimeout: testTimeout})
	defer rdb.Close()

	dir := t.TempDir()
	variables := append(r.variables(), "FENCELOCK_HTTP="+cluster.HTTP[0], "FENCELOCK_CLIENT_ENDPOINTS="+cluster.Endpoints[0])
	programs := map[string]*worker{}
	for name, command := range buildRedisWorkers(t, dir) {
		inDir := append([]string{"env", "-C", dir}, command...)
		programs[name] = startWorker(t, language{name: name, command: inDir}, patient, nil, variables...)
	}

	wantValue := func(key, got, want string) {
		t.Helper()
		if got != want {
			t.Fatalf("%s: got %q, want %q", key, got, want)
		}
	}
	wantRefusal := func(w *worker, key string) {
		t.Helper()
		if got := w.do(failed, "SET", key, "110"); !strings.Contains(got, "STALE") {
			t.Fatalf("%s: got %q, want STALE", key, got)
		}
	}
	// overtake lets a read an existing key, and pauses it until b has taken the lock and read the key too.
	overtake := func(a, b *worker, key string) {
		t.Helper()
		require.NoError(t, rdb.Set(t.Context(), key, 100, 0).Err())
		older := require.Must(fencing.ParseToken(a.do(ok, "lock", key)))(t)
		wantValue(key, a.do(ok, "GET", key), "100")

		a.pause()
		require.NoError(t, operator.Break(t.Context(), client.Claim{Lock: key, Token: older}, "sooner than its TTL"))
		newer := b.do(ok, "lock", key)
		wantValue(key, b.do(ok, "GET", key), "100")
		wantValue("the fence of "+key, rdb.Get(t.Context(), "fence:{"+key+"}").Val(), newer)
		a.signal(syscall.SIGCONT)
	}

	for first, a := range programs {
		for second, b := range programs {
			if a == b {
				continue
			}

			key := "late-writer:" + first + ":" + second
			overtake(a, b, key)
			b.do(ok, "SET", key, "120")
			wantRefusal(a, key)
			wantValue(key, rdb.Get(t.Context(), key).Val(), "120")

			key = "crossing:" + first + ":" + second
			overtake(a, b, key)
			wantRefusal(a, key)
			wantValue(key, b.do(ok, "INCRBY", key, "20"), "120")
		}
	}

	programs["redis-py"].do(ok, "deposit", "10")
	programs["redis-py"].do(ok, "deposit", "20")
	wantValue("balance:42", rdb.Get(t.Context(), "balance:42").Val(), "30")
}

// buildRedisWorkers makes a worker of each client's block, and returns the commands that run them in dir.
// A worker answers "lock NAME" with the token. Any other line is a command for Redis, which it sends with its last lock.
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

	node := func(title, connect string) []string {
		return []string{"node", save(t, dir, title+".mjs", connect+page.Code(t, title, "js")+javaScriptRedisWorker)}
	}
	java := func(title, call string) []string {
		source := save(t, dir, title+".java", fmt.Sprintf(javaRedisWorker, page.Code(t, title, "java")+call))
		classPath := "target/dependency/*:" + os.Getenv("CLASSPATH")
		return slices.Concat([]string{"java"}, workers.JavaOptions(), []string{"-cp", classPath, source})
	}
	commands := map[string][]string{
		"go-redis":   {"./go-redis"},
		"redis-py":   {python, save(t, dir, "main.py", page.Code(t, "redis-py", "python")+pythonRedisWorker)},
		"ioredis":    node("ioredis", connectIORedis),
		"node-redis": node("node-redis", connectNodeRedis),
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
	"github.com/redis/go-redis/v9"
)

var script = string(must(os.ReadFile("fenced.lua")))

func main() {
	ctx := context.Background()
	locks := must(client.New(must(client.ConfigFromEnv())))
	rdb := redis.NewClient(must(redis.ParseURL(os.Getenv("TEST_REDIS") + "?read_timeout=60s&max_retries=-1")))

	var lock *client.Lock
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if words[0] == "lock" {
			lock = must(locks.Acquire(ctx, words[1], client.Options{}))
			fmt.Println("ok", lock.Token())
			continue
		}

		var args []any
		for _, word := range words[2:] {
			args = append(args, word)
		}
		if reply, err := fenced(ctx, rdb, lock, words[0], words[1], args...).Result(); err != nil {
			fmt.Println("failed", err)
		} else {
			fmt.Println("ok", reply)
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
import os
import sys

from redis import Redis, ResponseError
from redis.backoff import NoBackoff
from redis.retry import Retry

redis = Redis.from_url(os.environ["TEST_REDIS"], decode_responses=True, socket_timeout=60, retry=Retry(NoBackoff(), 0))
for line in sys.stdin:
    command, *args = line.split()
    try:
        if command == "lock":
            lock = fencelock.acquire(args[0])
            reply = lock.token
        elif command == "deposit":
            reply = deposit(redis, int(args[0]))
        else:
            reply = fenced(redis, lock, command, *args)
        print("ok", reply, flush=True)
    except ResponseError as error:
        print("failed", error, flush=True)
`

const connectIORedis = `import Redis from "ioredis"
const redis = new Redis(process.env.TEST_REDIS, { autoResendUnfulfilledCommands: false })
`

const connectNodeRedis = `import { createClient } from "redis"
const redis = await createClient({ url: process.env.TEST_REDIS }).connect()
`

const javaScriptRedisWorker = `
import { readFileSync } from "node:fs"
import { createInterface } from "node:readline"
import { acquire } from "fencelock"

const script = readFileSync("fenced.lua", "utf8")
let lock
for await (const line of createInterface({ input: process.stdin })) {
  const [command, key, ...args] = line.split(" ")
  try {
    if (command === "lock") {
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
import java.net.URI;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import redis.clients.jedis.JedisPooled;
import redis.clients.jedis.UnifiedJedis;

class RedisWorker {
    static String script;
    final URI url = URI.create(System.getenv("TEST_REDIS"));

    public static void main(String[] ignored) throws Exception {
        script = Files.readString(Path.of("fenced.lua"));
        var worker = new RedisWorker();
        Fencelock locks = Fencelock.fromEnvironment().build();

        TokenHolder lock = null;
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            try {
                if (words[0].equals("lock")) {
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
final JedisPooled redis = new JedisPooled(url, 60_000);

Object call(TokenHolder lock, String command, String key, String[] args) {
    return fenced(redis, lock, command, key, args);
}
`

const callSpringRedis = `
final StringRedisTemplate redis;

RedisWorker() {
    var connections = new LettuceConnectionFactory(url.getHost(), url.getPort());
    connections.start();
    redis = new StringRedisTemplate(connections);
}

Object call(TokenHolder lock, String command, String key, String[] args) {
    Class<?> reply = command.equals("INCRBY") ? Long.class : String.class;
    return fenced(redis, reply, lock, command, key, args);
}
`
