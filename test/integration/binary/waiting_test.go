//go:build long

package binary

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A member with 2,000 waiting HTTP requests, each for a lock of its own, needs about 310 MB
// of memory. It can need more on a busy machine, where garbage is collected later.
func TestMemoryOfWaitingRequests(t *testing.T) {
	skip.UnlessLinux(t, "/proc")
	const waiters, limit = 2000, 420_000 // kB
	endpoint, at, metrics := clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	args := program.MemberArgs(t.TempDir(), endpoint, clustertest.FreeAddress(t))
	server := program.Start(t, append(args, "--listen-http", at, "--listen-metrics", metrics)...)
	server.AwaitLine(t, "ready ")

	c, err := client.New(client.Config{Endpoints: []string{endpoint}, TTL: time.Minute})
	require.NoError(t, err)
	defer c.Close()
	for i := range waiters {
		if _, err := c.TryLock(t.Context(), fmt.Sprint("lock/", i)); err != nil {
			t.Fatal(err)
		}
	}

	for i := range waiters {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", at)
		require.NoError(t, err)
		defer conn.Close()
		fmt.Fprintf(conn, "POST /v1/locks/lock/%d?wait=60&ttl=60&session=hold-x HTTP/1.1\r\nHost: localhost\r\n\r\n", i)
	}

	watches := regexp.MustCompile(`(?m)^etcd_debugging_mvcc_watcher_total (.+)$`)
	deadline := time.Now().Add(program.Timeout)
	for waiting := 0.0; waiting < waiters; { // each request watches its lock
		if time.Now().After(deadline) {
			t.Fatalf("%v of %d requests wait after %v", waiting, waiters, program.Timeout)
		}
		_, text := program.Request(t, http.DefaultClient, "GET", "http://"+metrics+"/metrics")
		if found := watches.FindStringSubmatch(text); found != nil {
			waiting, _ = strconv.ParseFloat(found[1], 64)
		}
	}

	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", server.Cmd.Process.Pid))
	require.NoError(t, err)
	peak := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
	t.Logf("%s, now %s", peak[0], regexp.MustCompile(`VmRSS.*`).Find(status))
	if kB, err := strconv.Atoi(string(peak[1])); err != nil || kB > limit {
		t.Errorf("the member has used %d kB, want at most %d", kB, limit)
	}

	server.Stop(t, syscall.SIGTERM)
}
