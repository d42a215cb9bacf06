//go:build long

package cluster_test

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/bootstrap"
)

func TestPeersDisagree(t *testing.T) {
	t.Parallel()
	shorter := func(c *cluster.Config) {
		peers := map[string][]string{}
		for _, name := range []string{"m0", "m1"} {
			peers[name] = c.InitialCluster[name]
		}
		c.InitialCluster = peers
	}

	for _, test := range []struct {
		name   string
		change func(*cluster.Config)
		words  string
	}{
		{"another list", shorter, "same list"},
		{"another floor", func(c *cluster.Config) { c.TokenFloor = 7 }, "--token-floor"},
		{
			"another heartbeat",
			func(c *cluster.Config) { c.Heartbeat, c.Election = 50*time.Millisecond, time.Second },
			"--heartbeat is 100ms",
		},
		{"another election", func(c *cluster.Config) { c.Election = 5 * time.Second }, "--election 1s"},
		{"another token", func(c *cluster.Config) { c.ClusterToken = "x" }, "use the same token"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			configs := clustertest.Configs(t, clustertest.Config{})
			outcomes := startAll(t, configs[0], edited(configs[1], test.change))
			wantError(t, "the first", outcomes[0].err, cluster.ErrDisagree, test.words)
			wantError(t, "the other", outcomes[1].err, cluster.ErrDisagree)
			mustStartAll(t, configs...) // nothing was decided
		})
	}
}

// startUndecidedPeer impersonates a member that never reaches a decision, until the returned server is closed.
func startUndecidedPeer(t *testing.T, cfg cluster.Config, peers []string, incarnation string) *http.Server {
	t.Helper()
	answer := bootstrap.Answer{
		Protocol: 2, Member: "http://" + cfg.ListenPeer[0], Name: cfg.Name, IncarnationID: incarnation,
		Peers: peers, Cluster: "fencelock",
		Floor: time.Now().UnixMicro(), FloorNow: true, Heartbeat: 100 * time.Millisecond, Election: time.Second,
	}
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		answer := answer
		answer.Clock = time.Now().UnixMicro()
		_ = json.NewEncoder(w).Encode(answer)
	})

	s := &http.Server{Addr: cfg.ListenPeer[0], Handler: handler}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.ListenAndServe()
	}()
	t.Cleanup(func() {
		_ = s.Close()
		<-done
	})
	return s
}

// A member loses its directory after the others have recorded its incarnation ID, but before any
// member has run. Nothing is lost, and all members report it. The same happens if the
// member is down.
func TestWipedDuringFirstStart(t *testing.T) {
	t.Parallel()
	configs := clustertest.Configs(t, clustertest.Config{})
	var peers []string
	for i := range configs {
		peers = append(peers, "http://"+configs[i].ListenPeer[0])
		configs[i].StartTimeout = time.Duration(4+2*i) * time.Second // the first one gives up while the others are still running
	}
	slices.Sort(peers)

	third := startUndecidedPeer(t, configs[2], peers, strings.Repeat("ab", 16))
	gaveUp := startAll(t, configs[:2]...)
	wantError(t, "the third never decides", gaveUp[0].err, context.DeadlineExceeded, "decision", configs[2].ListenPeer[0])
	wantError(t, "nor for the second", gaveUp[1].err, context.DeadlineExceeded)

	_ = third.Close()
	for _, o := range startAll(t, configs[:2]...) {
		wantError(t, "the third is away", o.err, context.DeadlineExceeded, "not answered")
	}

	for i := range configs {
		configs[i].StartTimeout = time.Minute
	}
	for _, o := range startAll(t, configs...) {
		wantError(t, "the third is another", o.err, cluster.ErrInterrupted, "no data is lost", "empty all of their data directories")
	}

	wipe(t, configs...)
	mustStartAll(t, configs...)
}
