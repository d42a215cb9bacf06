//go:build release && linux

package upgrade

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// testTimeout bounds every wait for something that normally takes seconds.
const testTimeout = time.Minute

// cluster is three member processes, each of which may run either version.
type cluster struct {
	members []*member
	etcd    *clientv3.Client
}

type member struct {
	peer, client, http, metrics string // host:port; the peer address is also the member's name
	dir                         string

	build   *build
	process *world.Process
}

// startCluster starts a new cluster of one version.
func startCluster(t *testing.T, b *build) *cluster {
	t.Helper()
	address := func() string {
		free, err := port.Free()
		require.NoError(t, err)
		return fmt.Sprintf("127.0.0.1:%d", free)
	}

	c := &cluster{}
	for range 3 {
		dir := filepath.Join(t.TempDir(), "data")
		c.members = append(c.members, &member{peer: address(), client: address(), http: address(), metrics: address(), dir: dir})
	}

	c.start(t, b)

	var err error
	c.etcd, err = clientv3.New(clientv3.Config{Endpoints: c.endpoints(), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { c.etcd.Close() })
	return c
}

// start starts all members with one version, and waits until they are ready.
func (c *cluster) start(t *testing.T, b *build) {
	t.Helper()
	for _, m := range c.members {
		c.startMember(t, m, b)
	}
	for _, m := range c.members {
		m.awaitReady(t)
	}
}

// stop stops all members with SIGTERM.
func (c *cluster) stop(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, m := range c.members {
		require.NoError(t, m.process.Finish(ctx))
	}
}

func (c *cluster) endpoints() (endpoints []string) {
	for _, m := range c.members {
		endpoints = append(endpoints, m.client)
	}
	return endpoints
}

// startMember starts a member. Its flags are the same for both versions, as they are in an operator's unit file.
func (c *cluster) startMember(t *testing.T, m *member, b *build) {
	t.Helper()
	var peers []string
	for _, other := range c.members {
		peers = append(peers, other.peer)
	}
	m.build = b
	m.process = startProcess(t, exec.Command(b.fencelock, "server",
		"--peers", strings.Join(peers, ","), "--name", m.peer, "--data-dir", m.dir,
		"--listen-client", m.client, "--listen-http", m.http, "--listen-metrics", m.metrics, "--log-level", "error"))
}

// startProcess starts a process that ends with the test. If the test fails, it logs the end of the process's output.
func startProcess(t *testing.T, cmd *exec.Cmd) *world.Process {
	t.Helper()
	p, err := world.Launch(&world.Host{}, cmd)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() && p.Running() {
			t.Logf("%s:\n%s", strings.Join(cmd.Args, " "), p.Text())
		}
		_ = p.Kill()
	})
	return p
}

func (m *member) awaitReady(t *testing.T) {
	t.Helper()
	require.Eventually(t, testTimeout, 50*time.Millisecond, "member "+m.peer+" is ready", func() bool {
		if !m.process.Running() {
			t.Fatalf("the %s member %s exited with code %d:\n%s", m.build.name, m.peer, m.process.Code(), m.process.Text())
		}
		return strings.TrimSpace(get(m.metrics, "/readyz")) == "ready"
	})
}

// restart stops a member with SIGTERM, and starts it with another version, as docs/operations/operations.md says.
func (c *cluster) restart(t *testing.T, m *member, b *build) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	require.NoError(t, m.process.Finish(ctx))
	c.startMember(t, m, b)
	m.awaitReady(t)
}

// awaitLeader waits until a member says that it leads, and returns that member and its term.
func (c *cluster) awaitLeader(t *testing.T) (leader *member, term uint64) {
	t.Helper()
	require.Eventually(t, testTimeout, 20*time.Millisecond, "a member leads", func() bool {
		for _, m := range c.members {
			if s := c.status(t, m); s.Leader == s.Header.MemberId && s.RaftTerm > term {
				leader, term = m, s.RaftTerm
			}
		}
		return leader != nil
	})
	return leader, term
}

func (c *cluster) status(t *testing.T, m *member) *clientv3.StatusResponse {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	s, err := c.etcd.Status(ctx, m.client)
	require.NoError(t, err)
	return s
}

// moveLeader makes a member the leader, and returns its term.
func (c *cluster) moveLeader(t *testing.T, to *member) (term uint64) {
	t.Helper()
	from, term := c.awaitLeader(t)
	if from == to {
		return term
	}

	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{from.client}, Logger: zap.NewNop()}) // only the leader takes this request
	require.NoError(t, err)
	defer etcd.Close()

	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, err = etcd.MoveLeader(ctx, c.status(t, to).Header.MemberId)
	require.NoError(t, err)

	leader, term := c.awaitLeader(t)
	if leader != to {
		t.Fatalf("got the leader %s, want %s", leader.peer, to.peer)
	}
	return term
}

// httpClient outlasts the longest wait for a lock that the test asks for.
var httpClient = &http.Client{Timeout: 15 * time.Second}

// get returns the body of a page, or the text of the error.
func get(address, path string) string {
	resp, err := httpClient.Get("http://" + address + path)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return string(body)
}
