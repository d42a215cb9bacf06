package cluster_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

// via returns the configuration to reach the members of c.
func via(c *clustertest.Cluster) cluster.Via { return cluster.Via{Endpoints: c.Endpoints()} }

// joinerConfig returns the configuration of a member that is not in a cluster yet.
func joinerConfig(t *testing.T, name string) cluster.Config {
	t.Helper()
	cfg := singleConfig(t)
	cfg.InitialCluster = nil
	cfg.Name = name
	return cfg
}

func mustJoin(t *testing.T, c *clustertest.Cluster, cfg cluster.Config) *cluster.Member {
	t.Helper()
	m, err := cluster.Join(t.Context(), cfg, via(c))
	if err != nil {
		t.Fatalf("join: %v", err)
	}
	t.Cleanup(func() { closeMember(t, m) })
	return m
}

// memberRoles returns a list of "name voter" or "name learner".
func memberRoles(t *testing.T, c *clustertest.Cluster) []string {
	t.Helper()
	list, err := c.Client(t).MemberList(t.Context())
	if err != nil {
		t.Fatalf("list members: %v", err)
	}

	var texts []string
	for _, m := range list.Members {
		role := "voter"
		if m.IsLearner {
			role = "learner"
		}
		texts = append(texts, m.Name+" "+role)
	}
	return texts
}

func TestJoin(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	put(t, c.Client(t), "k", "v")

	cfg := joinerConfig(t, "new")
	m, err := cluster.Join(t.Context(), cfg, via(c))
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(memberRoles(t, c), ", "); !strings.Contains(got, "new voter") {
		t.Errorf("members %s, want new to vote", got)
	}

	got, err := newEtcd(t, m).Get(t.Context(), "k")
	if err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "v" {
		t.Errorf("read through the new member: %v, %v; want v", got, err)
	}
	closeMember(t, m)

	// The same call starts the member again, without any request to the cluster.
	again, err := cluster.Join(t.Context(), cfg, cluster.Via{Endpoints: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatalf("second start: %v", err)
	}
	closeMember(t, again)
}

// startInterruptingProxy returns an endpoint that forwards connections to target until the joining member has a Raft log.
// The next connection, on which the member would ask for its promotion, calls interrupt instead.
func startInterruptingProxy(t *testing.T, target string, joiner cluster.Config, interrupt func()) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })

	forward := func(from net.Conn) {
		defer from.Close()
		if _, err := os.Stat(filepath.Join(joiner.DataDir, "member", "wal")); err == nil {
			interrupt()
			return
		}

		to, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go func() {
			defer to.Close()
			_, _ = io.Copy(to, from)
		}()
		_, _ = io.Copy(from, to)
	}

	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go forward(conn)
		}
	}()
	return l.Addr().String()
}

func TestJoinRefuses(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	taken := joinerConfig(t, "new")
	taken.AdvertisePeer = c.Config(0).ListenPeer
	wiped := joinerConfig(t, "m0")
	wiped.AdvertisePeer = c.Config(0).ListenPeer
	secure := joinerConfig(t, "new")
	secure.AdvertisePeer = []string{"https://" + secure.ListenPeer[0]}
	unready := joinerConfig(t, "new")
	unready.ClientTLS = cluster.TLS{CertFile: "none.pem", KeyFile: "none.key"}
	alone := singleConfig(t)
	closeMember(t, startMember(t, alone))

	for name, test := range map[string]struct {
		cfg  cluster.Config
		is   error
		says []string
	}{
		"name": {
			joinerConfig(t, "m0"),
			cluster.ErrClash,
			[]string{`"m0" is the name of its member`, "--name", "member replace m0 --peer"},
		},
		"address": {taken, cluster.ErrClash, []string{c.Config(0).ListenPeer[0], `its member "m0"`, "--advertise-peer"}},
		"wiped":   {wiped, cluster.ErrClash, []string{"has run before, and this directory is empty", "fencelock member replace m0"}},
		"scheme":  {secure, nil, []string{"https, but no certificate"}},
		"files":   {unready, nil, []string{"client TLS", "none.pem"}},
		"foreign": {alone, cluster.ErrForeignDataDir, []string{"did not join", "without --join"}},
	} {
		t.Run(name, func(t *testing.T) {
			m, err := cluster.Join(t.Context(), test.cfg, via(c))
			if err == nil {
				closeMember(t, m)
				t.Fatal("got no error")
			}

			if test.is != nil && !errors.Is(err, test.is) {
				t.Errorf("got %v, want %v", err, test.is)
			}
			for _, part := range test.says {
				if !strings.Contains(err.Error(), part) {
					t.Errorf("%q does not contain %q", err, part)
				}
			}
		})
	}

	if got := memberRoles(t, c); len(got) != 1 {
		t.Errorf("members %v, want m0 alone", got)
	}
}

// If there is no answer, the error names the endpoints, and is returned in time.
func TestJoinUnanswered(t *testing.T) {
	t.Parallel()
	cfg := joinerConfig(t, "new")
	cfg.StartTimeout = time.Second
	_, err := cluster.Join(t.Context(), cfg, cluster.Via{Endpoints: []string{"127.0.0.1:1"}})
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "127.0.0.1:1") {
		t.Errorf("got %v, want a deadline and the endpoint", err)
	}
}

// A learner that is never started blocks the others. The error says which one it is.
func TestJoinWaitsForItsTurn(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	if _, err := c.Client(t).MemberAddAsLearner(t.Context(), []string{"http://127.0.0.1:1"}); err != nil {
		t.Fatal(err)
	}

	cfg := joinerConfig(t, "new")
	cfg.StartTimeout = 2 * time.Second
	_, err := cluster.Join(t.Context(), cfg, via(c))
	if err == nil || !strings.Contains(err.Error(), "one learner at a time") || !strings.Contains(err.Error(), "http://127.0.0.1:1") {
		t.Errorf("got %v, want to read which learner it waited for", err)
	}
}

// A member that was removed reports that when its command is run again.
func TestJoinedAndRemoved(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	cfg := joinerConfig(t, "new")
	m := mustJoin(t, c, cfg)

	var refusals []string
	operator := admin.New(admin.Config{Etcd: c.Client(t), OnWait: func(why string) { refusals = append(refusals, why) }})
	if _, err := operator.Remove(t.Context(), m.ID()); err != nil {
		t.Fatal(err)
	}
	t.Logf("waited for %q", refusals) // the new member has been connected for less than 5 s
	if err := <-m.Err(); !errors.Is(err, cluster.ErrRemoved) {
		t.Errorf("the running member: %v, want ErrRemoved", err)
	}

	closeMember(t, m)
	if _, err := cluster.Join(t.Context(), cfg, via(c)); !errors.Is(err, cluster.ErrRemoved) {
		t.Errorf("started again: %v, want ErrRemoved", err)
	}
}

// A forgotten --election is refused before anything changes. During a change either value will do, and a restart may
// have any.
func TestJoinChecksTheTiming(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Election: 2 * time.Second})
	cfg := joinerConfig(t, "second")

	_, err := cluster.Join(t.Context(), cfg, via(c))
	if want := "with --heartbeat 100ms --election 2s"; err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Fatalf("got the error %v, want one that ends in %q", err, want)
	}
	if got := memberRoles(t, c); len(got) != 1 {
		t.Errorf("got the members %q after the refusal, want only the first", got)
	}

	cfg.Heartbeat, cfg.Election = 0, 2*time.Second
	closeMember(t, mustJoin(t, c, cfg))
	cfg.Election = 3 * time.Second
	mustJoin(t, c, cfg)

	third := joinerConfig(t, "third")
	third.Heartbeat, third.Election = 0, cfg.Election
	mustJoin(t, c, third)
}
