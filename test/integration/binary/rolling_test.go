//go:build long

package binary

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// rollingCluster is a cluster of three real processes that are restarted one by one.
type rollingCluster struct {
	clients, metrics []string
	args             [][]string
	running          []*program.Process
}

func startRollingCluster(t *testing.T) *rollingCluster {
	t.Helper()
	var c rollingCluster
	peers := []string{clustertest.FreeAddress(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)}
	for i := range peers {
		c.clients = append(c.clients, clustertest.FreeAddress(t))
		c.metrics = append(c.metrics, clustertest.FreeAddress(t))
		c.args = append(c.args, []string{"server", "--peers", strings.Join(peers, ","), "--name", peers[i], "--listen-peer", peers[i],
			"--data-dir", filepath.Join(t.TempDir(), "data"), "--listen-client", c.clients[i], "--listen-metrics", c.metrics[i]})
		c.running = append(c.running, program.Start(t, c.args[i]...))
	}

	for _, p := range c.running {
		p.AwaitLine(t, "ready ")
	}
	return &c
}

// restart restarts one member as an operator would: it sends SIGTERM, reruns the same
// command, and waits until the member is ready.
func (c *rollingCluster) restart(t *testing.T, i int) {
	t.Helper()
	if code, rest := c.running[i].Stop(t, syscall.SIGTERM); code != 0 {
		t.Errorf("member %d: exit code %d, want 0; standard error %q", i, code, rest)
	}

	c.running[i] = program.Start(t, c.args[i]...)
	c.running[i].AwaitLine(t, "ready ")

	resp, err := http.Get("http://" + c.metrics[i] + "/readyz")
	require.NoError(t, err)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("member %d printed its ready line, and /readyz says %d", i, resp.StatusCode)
	}
}

// leader returns the leader's index.
func (c *rollingCluster) leader(t *testing.T, observer *client.Client) int {
	t.Helper()
	for end := time.Now().Add(program.Timeout); time.Now().Before(end); { // there may be an election
		for i, endpoint := range c.clients {
			s, err := observer.Etcd().Status(t.Context(), endpoint)
			if err == nil && s.Leader == s.Header.MemberId {
				return i
			}
		}
	}
	t.Fatal("no leader")
	return -1
}

// outage tracks the longest time without service.
type outage struct {
	mu        sync.Mutex
	last      time.Time // when a client was last served
	longest   time.Duration
	slowest   time.Duration // of a single lock, write and unlock
	uncertain int           // writes that got no answer, and were repeated
}

func (o *outage) served(took time.Duration, uncertain int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.last.IsZero() {
		o.longest = max(o.longest, time.Since(o.last))
	}
	o.last = time.Now()
	o.slowest = max(o.slowest, took)
	o.uncertain += uncertain
}

// put writes until the outcome is certain. A proposal may get lost while leadership moves.
func put(t *testing.T, l *client.Lock) (uncertain int) {
	for {
		_, err := l.KV().Put(context.Background(), "k", []byte("v"))
		if !errors.Is(err, client.ErrUncertain) || uncertain == 10 {
			if err != nil {
				t.Errorf("put: %v", err)
			}
			return uncertain
		}
		uncertain++
	}
}

// load repeatedly locks, writes behind the fence and unlocks. Any error except an
// unanswered write fails the test.
func load(ctx context.Context, t *testing.T, c *client.Client, name string, o *outage) {
	for ctx.Err() == nil {
		began := time.Now()
		l, err := c.Lock(ctx, name)
		if err != nil {
			if !errors.Is(err, context.Canceled) {
				t.Errorf("lock %s: %v", name, err)
			}
			return
		}

		uncertain := put(t, l)
		if err := l.Unlock(context.Background()); err != nil {
			t.Errorf("unlock %s after %v: %v", name, time.Since(began), err)
		}
		o.served(time.Since(began), uncertain)
	}
}

// Three members are restarted in turn, twice, under load. Held locks stay held, and no
// outage lasts longer than an election.
func TestRollingRestart(t *testing.T) {
	c := startRollingCluster(t)
	holder, err := client.New(client.Config{Endpoints: c.clients, TTL: 10 * time.Second})
	require.NoError(t, err)
	defer holder.Close()
	held, err := holder.Lock(t.Context(), "held")
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var workers sync.WaitGroup
	var o outage
	for i := range 6 {
		workers.Go(func() { load(ctx, t, holder, fmt.Sprintf("busy/%d", i), &o) })
	}

	for range 2 {
		for i := range c.running {
			c.restart(t, i)
		}
	}

	leader := c.leader(t, holder) // make sure that a leader is restarted
	c.restart(t, leader)
	if c.leader(t, holder) == leader {
		t.Error("the leader leads again, so it has not handed over")
	}

	cancel()
	workers.Wait()
	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held: %v", err)
	}
	if err := held.Unlock(context.Background()); err != nil {
		t.Errorf("the lock that was held: %v", err)
	}

	t.Logf("7 restarts: %v without service; the slowest lock, write and unlock took %v; %d writes were repeated",
		o.longest.Round(time.Millisecond), o.slowest.Round(time.Millisecond), o.uncertain)
	if bound := 5 * time.Second; o.longest > bound { // 3 s of this allow for a loaded machine
		t.Errorf("nobody was served for %v, want less than %v: the election timeout is 1 s to 2 s", o.longest, bound)
	}

	for _, p := range c.running {
		p.Stop(t, syscall.SIGTERM)
	}
	http.DefaultClient.CloseIdleConnections()
}
