//go:build release

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// TestRedisGuide runs the code of docs/guides/redis.md in every Redis client of that page, with the client's default settings.
// The tests of the script in test/docs cover its edge cases.
func TestRedisGuide(t *testing.T) {
	dir := t.TempDir()
	runRedisGuide(t, dir, buildRedisWorkers(t, dir))
}

// buildRedisWorkers makes a worker of each client's block, and returns the commands that run them in dir.
func buildRedisWorkers(t *testing.T, dir string) map[string][]string {
	needJavaScript(t)
	needJava(t)

	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/redis")))
	runIn(t, dir, nil, "npm", "ci")
	require.NoError(t, os.Symlink(filepath.Join(root, "client/js/node_modules/fencelock"), filepath.Join(dir, "node_modules/fencelock")))
	runIn(t, dir, []string{workers.MavenOptions()}, "mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies")

	page := docpage.Read(t, filepath.Join(root, "docs/guides/redis.md"))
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
		"redis-py":   buildPythonRedisWorker(t, dir, page),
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
      console.log("ok", String(await fenced(redis, lock, command, key, ...args.map(word => Number(word) || word))))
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
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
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
    redis = cluster ? RedisClusterClient.create(new HostAndPort(host, port)) : RedisClient.create(host, port);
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
    Class<?> reply = switch (command) {
        case "GET", "SET" -> String.class;
        case "HGETALL", "HMGET" -> List.class;
        default -> Long.class;
    };
    return fenced(redis, reply, lock, command, key, args);
}
`
