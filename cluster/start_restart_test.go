package cluster_test

import (
	"context"
	"io"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// probe returns the status and the text of a health check, or 0 if there is no answer.
func probe(cfg cluster.Config, path string) (int, string) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + cfg.ListenMetrics + path)
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

// startWaiting restarts a member that has no majority, and returns once it says so. stop ends the
// member, and returns the error of its start.
func startWaiting(t *testing.T, cfg cluster.Config) (stop func() error) {
	t.Helper()
	if cfg.ListenMetrics == "" {
		cfg.ListenMetrics = clustertest.FreeAddress(t)
	}

	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		m, err := cluster.Start(ctx, cfg)
		if err == nil {
			<-ctx.Done()
			err = m.Close()
		}
		result <- err
	}()

	stop = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	t.Cleanup(func() { _ = stop() })

	eventually(t, "the member says that it waits for a majority", func() bool {
		code, text := probe(cfg, "/readyz")
		return code == http.StatusServiceUnavailable && strings.Contains(text, "waiting for a majority")
	})
	return stop
}

// A member that has data waits beyond StartTimeout, is alive meanwhile, and is ready when a second member is back.
func TestRestartWaitsForQuorum(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	for i := range c.Members {
		c.Kill(i)
	}

	cfg := c.Config(0)
	cfg.StartTimeout = time.Nanosecond
	cfg.ListenMetrics = clustertest.FreeAddress(t)
	wantError(t, "stopped while it waits", startWaiting(t, cfg)(), context.Canceled, "waiting for a majority")

	stop := startWaiting(t, cfg)
	if code, text := probe(cfg, "/livez"); code != http.StatusOK {
		t.Errorf("/livez: got %d %q, want 200", code, text)
	}

	c.Restart(1)
	eventually(t, "the member that has waited is ready", func() bool {
		code, _ := probe(cfg, "/readyz")
		return code == http.StatusOK
	})
	require.NoError(t, stop())
}

// A learner that was interrupted catches up and is promoted without a time limit, endpoints or credentials.
func TestRestartOfALearner(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	cfg := joinerConfig(t, "new")
	ctx, cancel := context.WithCancel(t.Context())
	interrupted := cluster.Via{Endpoints: []string{startInterruptingProxy(t, c.Endpoint(0), cfg, cancel)}}
	if m, err := cluster.Join(ctx, cfg, interrupted); err == nil {
		closeMember(t, m)
		t.Fatal("a join that was interrupted after its start: got no error")
	}
	put(t, c.Client(t), "missed", strings.Repeat("x", 1<<20))

	cfg.StartTimeout = time.Nanosecond
	m, err := cluster.Join(t.Context(), cfg, cluster.Via{})
	require.NoError(t, err)
	defer closeMember(t, m)
	if got := strings.Join(memberRoles(t, c), ", "); !strings.Contains(got, "new voter") {
		t.Errorf("members %s, want new to vote", got)
	}
}

// If the heartbeat was changed on only one member, all members have elections. A member
// that is restarted with another heartbeat logs a warning, once.
func TestTimingChanged(t *testing.T) {
	t.Parallel()
	cfg := singleConfig(t)
	closeMember(t, startMember(t, cfg))

	slower := edited(cfg, func(c *cluster.Config) { c.Heartbeat, c.Election = 200*time.Millisecond, 2*time.Second })
	for _, test := range []struct {
		cfg  cluster.Config
		want int
	}{{cfg, 0}, {slower, 1}, {slower, 0}} {
		core, seen := observer.New(zapcore.WarnLevel)
		test.cfg.Logger = zap.New(core)
		closeMember(t, startMember(t, test.cfg))

		warnings := seen.FilterMessageSnippet("the same on all members")
		if warnings.Len() != test.want {
			t.Errorf("heartbeat %v: told %d times, want %d", test.cfg.Heartbeat, warnings.Len(), test.want)
		}
		for _, e := range warnings.All() {
			if got := e.ContextMap()["now"]; got != "--heartbeat 200ms --election 2s" {
				t.Errorf("got %q", got)
			}
		}
	}
}

// wantRestartRefused checks that a start fails with the given words, and leaves the data directory as it was.
func wantRestartRefused(t *testing.T, cfg cluster.Config, words ...string) {
	t.Helper()
	before := readDirectory(t, cfg.DataDir)
	wantError(t, "restart", mustFailStart(t, t.Context(), cfg), nil, words...)
	if !reflect.DeepEqual(readDirectory(t, cfg.DataDir), before) {
		t.Error("got a changed data directory after the refusal, want it unchanged")
	}
}

// Each of these changes would let the member become ready, and stop the cluster once all members had made it.
func TestRestartOutOfReachIsRefused(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	c.Stop(0)
	files := peerFiles(newCertFiles(t))
	elsewhere := []string{clustertest.FreeAddress(t)}

	t.Run("TLS added", func(t *testing.T) {
		cfg := c.Config(0)
		cfg.PeerTLS = files
		wantRestartRefused(t, cfg, "cannot add TLS", "snapshot", "ends every lock")
	})
	t.Run("another address", func(t *testing.T) {
		cfg := c.Config(0)
		cfg.ListenPeer, cfg.InitialCluster = elsewhere, nil
		wantRestartRefused(t, cfg, "cannot move it", c.Config(0).ListenPeer[0], "let a new member join")
	})
	t.Run("another listener", func(t *testing.T) {
		cfg := c.Config(0)
		cfg.ListenPeer = elsewhere
		wantRestartRefused(t, cfg, "--listen-peer http://"+c.Config(0).ListenPeer[0])
	})

	c.Restart(0)
}

// The only member may move, and turn TLS on and off. Another member can then join it, which ends that freedom,
// although the configuration of neither lists the other.
func TestOnlyMemberChangesItsPeerAddress(t *testing.T) {
	t.Parallel()
	clientFiles, dir := certificates(t)
	plain := joinerConfig(t, "first")
	secure := plain
	secure.ClientTLS, secure.PeerTLS = clientFiles, peerFiles(dir)
	secure.Admins = []string{certificateUser}
	secure.ListenPeer = []string{clustertest.FreeAddress(t)}
	for _, cfg := range []cluster.Config{plain, secure, plain} {
		closeMember(t, startMember(t, cfg))
	}
	first := startMember(t, secure)

	joiner := joinerConfig(t, "second")
	joiner.ClientTLS, joiner.PeerTLS = secure.ClientTLS, secure.PeerTLS
	way := cluster.Via{Endpoints: first.ClientAddrs(), TLS: clientTLS(t, dir, true)}
	second, err := cluster.Join(t.Context(), joiner, way)
	require.NoError(t, err)
	defer closeMember(t, second)
	closeMember(t, first)

	t.Run("TLS removed", func(t *testing.T) {
		cfg := secure
		cfg.PeerTLS = cluster.TLS{}
		wantRestartRefused(t, cfg, "cannot remove TLS", "snapshot", "ends every lock")
	})
	t.Run("the old listener", func(t *testing.T) {
		cfg := secure
		cfg.AdvertisePeer, cfg.ListenPeer = secure.ListenPeer, plain.ListenPeer
		wantRestartRefused(t, cfg, "--listen-peer https://"+secure.ListenPeer[0])
	})

	startMember(t, secure)
}

// A member's certificate must fit its address once it has a peer, even if only its database knows of that peer.
func TestRestartChecksThePeerCertificate(t *testing.T) {
	t.Parallel()
	cfg := joinerConfig(t, "first")
	cfg.AdvertisePeer = []string{"a.example:2380"}
	cfg.PeerTLS = peerFiles(newCertFiles(t))
	m := startMember(t, cfg)
	_, err := newEtcd(t, m).MemberAddAsLearner(t.Context(), []string{"https://" + clustertest.FreeAddress(t)})
	require.NoError(t, err)
	closeMember(t, m)

	wantRestartRefused(t, cfg, "a.example", "not valid for that host")
}
