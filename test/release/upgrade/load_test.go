//go:build release && linux

package upgrade

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// goLoad is a Go client process of each version. They run the workloads of test/faults/chaos on the same locks, behind the
// fences of the cluster's store and of files, and record their histories.
type goLoad struct {
	clients  []*world.Client
	reader   *world.Client // reads all data at the end
	follower *history.Follower
}

// sessionTTL is the default TTL, which is what a rolling restart has to preserve.
const sessionTTL = 15 * time.Second

func startGoLoad(t *testing.T, c *cluster, previous, current *build) *goLoad {
	t.Helper()
	folder := t.TempDir()
	cfg := traffic.Config{
		Endpoints: c.endpoints(),
		TTL:       sessionTTL,
		Seed:      1,
		Targets:   []string{"kv", "file"},
		Workloads: history.Workloads(),
		Folder:    t.TempDir(),
		Think:     10 * time.Millisecond,
	}
	chaos := map[*build]string{previous: filepath.Join(t.TempDir(), "chaos"), current: filepath.Join(t.TempDir(), "chaos")}
	for b, path := range chaos {
		run(t, b.source, "go", "build", "-trimpath", "-o", path, "./test/faults/chaos")
	}
	newClient := func(name string, b *build) *world.Client {
		client := world.NewClient(name, []string{chaos[b], "client"}, folder, cfg)
		t.Cleanup(func() { _ = client.Kill() })
		return client
	}

	l := &goLoad{follower: history.NewFollower()}
	l.clients = []*world.Client{newClient(previous.name, previous), newClient(current.name, current)}
	for _, client := range l.clients {
		require.NoError(t, client.Start())
	}

	cfg.Final = true
	l.reader = newClient("reader", current)
	return l
}

func (l *goLoad) histories() []string {
	paths := slices.Clone(l.reader.Histories())
	for _, client := range l.clients {
		paths = append(paths, client.Histories()...)
	}
	return paths
}

// awaitProgress waits until every client has made five more fenced writes to the cluster's store.
func (l *goLoad) awaitProgress(t *testing.T) {
	t.Helper()
	since, writes := history.Now(), map[string]int{}
	require.Eventually(t, testTimeout, 50*time.Millisecond, "every Go client writes", func() bool {
		require.NoError(t, l.follower.Poll(l.histories(), func(op history.Op) {
			if op.Call > since && op.Write() && op.Outcome == history.OK && history.Target(op.Lock) == "kv" {
				writes[op.Client]++
			}
		}))

		for _, client := range l.clients {
			if !client.Running() {
				t.Fatalf("client %s exited with code %d:\n%s", client.Name, client.Code(), client.Text())
			}
			if writes[client.Name+".1"] < 5 {
				return false
			}
		}
		return true
	})
}

// finish stops the clients, and checks their histories. No faults are reported to the checks, so any anomaly is a failure.
func (l *goLoad) finish(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, client := range l.clients {
		require.NoError(t, client.Finish(ctx))
	}

	require.NoError(t, l.reader.Start())
	require.Eventually(t, testTimeout, 50*time.Millisecond, "all data has been read", func() bool { return !l.reader.Running() })
	require.NoError(t, l.reader.Finish(ctx))

	ops, err := history.Read(l.histories()...)
	require.NoError(t, err)
	for _, op := range ops {
		if op.Kind == history.Lost {
			t.Errorf("client %s lost the lock %s: %s", op.Client, op.Lock, op.Reason)
		}
	}

	needFacts := []string{"members agree", "nothing is left over"} // these need measurements that only a chaos run takes
	for _, result := range checks.Run(checks.Input{Ops: ops, TTL: sessionTTL, Election: 2 * time.Second}) {
		switch {
		case slices.Contains(needFacts, result.Name):
		case !result.OK():
			t.Errorf("%s: %d violations, the first: %s", result.Name, result.Wrong, result.Violations[0].Text)
		case result.Counted > 0:
			t.Logf("%s: %d checked", result.Name, result.Counted)
		}
	}
}
