package servers

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
)

// StartRedisCluster starts a Redis Cluster for the test, in which one node has all slots, and waits until it serves them.
func StartRedisCluster(t testing.TB) *Server {
	t.Helper()
	// By default, the bus port is Redis's own port plus 10000, which may belong to another test's stopped server.
	bus := strconv.Itoa(require.Must(port.Free())(t))
	s := StartRedis(t, "--appendonly", "no", "--databases", "1",
		"--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-announce-ip", "127.0.0.1")

	cluster := func(args ...string) string {
		cli := exec.Command("redis-cli", append([]string{"-e", "-p", strconv.Itoa(s.port), "cluster"}, args...)...)
		return string(require.Must(cli.Output())(t))
	}
	cluster("addslotsrange", "0", "16383")
	require.Eventually(t, require.Timeout, 50*time.Millisecond, "the Redis Cluster is up", func() bool {
		return strings.Contains(cluster("info"), "cluster_state:ok")
	})
	return s
}
