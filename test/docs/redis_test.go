//go:build long

package docs

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestRedisScript runs the script of docs/guides/redis.md in a Redis Cluster of one node.
// TestRedisGuide in test/integration/clients runs the page's other blocks.
func TestRedisScript(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	script := docpage.Read(t, "../../docs/guides/redis.md").Code(t, "The script", "lua")
	rdb := startRedisCluster(t)

	fence, key := "fence:{balance:42}", "balance:42"
	// run expects a reply, or the first word of an error.
	run := func(want string, argv ...any) {
		t.Helper()
		got, err := rdb.Eval(ctx, script, []string{fence, key}, argv...).Result()
		if err != nil {
			got, _, _ = strings.Cut(err.Error(), " ")
		}
		if fmt.Sprint(got) != want {
			t.Fatalf("%v on %s: got %v (error: %v), want %s", argv, key, got, err, want)
		}
	}
	require.NoError(t, rdb.Set(ctx, key, 100, 0).Err())

	// A read raises the fence. Neighboring tokens differ, even if they have other lengths or exceed 2^53.
	for _, older := range []int64{9, 1798444943518053, 1 << 53, 1<<63 - 3} {
		run("100", older+1, "GET")
		run("STALE", older, "SET", 0)
		run("STALE", older, "GET")
		if got := rdb.Get(ctx, fence).Val(); got != fmt.Sprint(older+1) {
			t.Errorf("got the fence %q, want %d", got, older+1)
		}
	}

	// The page's repair lowers the fence, and only a token can raise it again.
	require.NoError(t, rdb.Set(ctx, fence, 33, 0).Err())
	for _, malformed := range []string{"", "0", "034", "-34", "None", "undefined", "1.7984449435181e+15", "accounts/42#34"} {
		run("ERR", malformed, "SET", 0)
	}

	// A duplicate runs again.
	run("110", 33, "INCRBY", 10)
	run("120", 33, "INCRBY", 10)

	// The fence outlasts the data.
	run("OK", 34, "SET", 1, "EX", 3600)
	run("1", 34, "DEL")
	run("STALE", 33, "SET", 0)
	if got := rdb.TTL(ctx, fence).Val(); got != -1 {
		t.Errorf("got a fence with the TTL %v, want none", got)
	}

	// A lost fence admits a stale holder.
	require.NoError(t, rdb.Del(ctx, fence).Err())
	run("OK", 33, "SET", 0)

	// A key with a hash tag gets no further braces.
	fence, key = "fence:{{user:7}:cart}", "{user:7}:cart"
	run("CROSSSLOT", 34, "HSET", "apples", 3)
	fence = "fence:{user:7}:cart"
	run("1", 34, "HSET", "apples", 3)
	run("[apples 3]", 34, "HGETALL")

	// A full Redis refuses everything.
	require.NoError(t, rdb.ConfigSet(ctx, "maxmemory", "1").Err())
	run("OOM", 35, "HGETALL")
	run("OOM", 35, "DEL")
}

func startRedisCluster(t *testing.T) *redis.Client {
	t.Helper()
	bus := fmt.Sprint(require.Must(port.Free())(t))
	server := servers.StartRedis(t, "--appendonly", "no", "--databases", "1", "--cluster-enabled", "yes", "--cluster-port", bus)
	rdb := redis.NewClient(&redis.Options{Addr: server.Addr(), ReadTimeout: program.Timeout, MaxRetries: -1})
	t.Cleanup(func() { _ = rdb.Close() })

	require.NoError(t, rdb.ClusterAddSlotsRange(t.Context(), 0, 16383).Err())
	require.Eventually(t, program.Timeout, 50*time.Millisecond, "the cluster is up", func() bool {
		return strings.Contains(rdb.ClusterInfo(t.Context()).Val(), "cluster_state:ok")
	})
	return rdb
}
