//go:build long

package binary

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A stranger opens more connections to each port than the member has file descriptors. The member keeps
// serving its clients, and accepts new ones.
func TestIdleConnectionsKeepNobodyOut(t *testing.T) {
	t.Parallel()
	const descriptors = 400
	free := func() string { return clustertest.FreeAddress(t) }
	clients, peers, api, metrics := free(), free(), free(), free()
	cmd := program.Command(t, "server", "--data-dir", t.TempDir(), "--listen-client", clients, "--listen-peer", peers,
		"--listen-http", api, "--listen-metrics", metrics)
	script := fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, descriptors)
	limited := exec.CommandContext(t.Context(), "sh", append([]string{"-c", script}, cmd.Args...)...)
	limited.Env = cmd.Env
	program.StartCommand(t, limited).AwaitLine(t, "ready ")

	ctx, cancel := context.WithTimeout(t.Context(), program.Timeout)
	defer cancel()
	lock := func(name string) *client.Lock {
		c, err := client.New(client.Config{Endpoints: []string{clients}})
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		l, err := c.Lock(ctx, name)
		require.NoError(t, err)
		return l
	}

	held := lock("before")
	for _, address := range []string{metrics, peers, api, clients} {
		for range descriptors + 50 {
			idle, err := net.Dial("tcp", address)
			require.NoError(t, err)
			defer idle.Close()
		}
	}

	lock("after")
	require.NoError(t, held.Unlock(ctx))
	for _, url := range []string{metrics + "/readyz", peers + "/version", api + "/v1/locks"} {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+url, nil)
		require.NoError(t, err)
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("GET %s: got %s, want 200", url, resp.Status)
		}
	}

	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", limited.Process.Pid))
	require.NoError(t, err)
	if spare := descriptors - len(open); spare < 50 {
		t.Errorf("the member has %d descriptors left for its files, want at least 50", spare)
	}
}
