package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The endpoints belong to a restored cluster and to the old one, which was not stopped. Status must
// fail, because a lock could then have two holders.
func TestStatusOfTwoClusters(t *testing.T) {
	t.Parallel()
	old, restored := clustertest.Start(t, 1), clustertest.Start(t, 1)
	endpoints := append(old.Endpoints(), restored.Endpoints()...)

	got := clitest.At(endpoints...).Run("status", "-o", "json").
		Want(t, app.ExitFailure, endpoints[0], endpoints[1], "different clusters", "stop the cluster")
	if state := clitest.Decode(t, got.Stdout).(map[string]any); state["quorum"] != false {
		t.Errorf("quorum %v, want false", state["quorum"])
	}
}

func TestStatus(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	dead := clitest.DeadEndpoint
	c := clitest.At(append(cluster.Endpoints(), dead)...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s")

	got := clitest.Decode(t, c.Run("status", "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	if got["quorum"] != true {
		t.Errorf("quorum %v, want true", got["quorum"])
	}
	if silent := got["silent_endpoints"].([]any); len(silent) != 1 || silent[0].(map[string]any)["endpoint"] != dead {
		t.Errorf("silent endpoints: got %v, want %s", silent, dead)
	}

	leaders := 0
	for i, e := range got["members"].([]any) {
		e := e.(map[string]any)
		if e["role"] == "leader" {
			leaders++
		}
		if e["reachable"] != true || e["name"] != fmt.Sprintf("m%d", i) || e["etcd_version"] != "3.7.5" || e["role"] == "learner" ||
			e["revision"].(string) == "" || e["db_size"].(float64) == 0 || e["raft_term"].(float64) == 0 {
			t.Errorf("member %d: %v", i, e)
		}
	}
	if leaders != 1 {
		t.Errorf("%d leaders, want 1", leaders)
	}

	patient := c.With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=20s")
	began := time.Now()
	out := patient.Run("status").Want(t, app.ExitOK).Stdout
	for _, want := range []string{"ETCD VERSION", "endpoint " + dead + ": connection refused", "can tolerate losing 1 of them."} {
		if !strings.Contains(out, want) {
			t.Errorf("table %q, want %q in it", out, want)
		}
	}

	cluster.Kill(0)
	cluster.Leader(clitest.Context(t))
	out = patient.Run("status").Want(t, app.ExitOK).Stdout
	if strings.Count(out, "connection refused") != 2 || strings.Count(out, "check --endpoints") != 1 {
		t.Errorf("table %q, want the dead member and the dead endpoint explained once each", out)
	}
	if !strings.Contains(out, "one more would stop the cluster") || !strings.Contains(out, "unknown") {
		t.Errorf("table %q, want a warning about the next failure, and no role for the dead member", out)
	}
	if took := time.Since(began); took >= 20*time.Second {
		t.Errorf("status took %v, want no wait for a closed port", took)
	}

	cluster.Kill(1)
	r := c.Run("status").Want(t, app.ExitFailure, "fencelock: status of ", "no quorum", cluster.Endpoint(2))
	if !strings.Contains(r.Stdout, "m2") || strings.Count(r.Stdout, "unreachable") != 2 {
		t.Errorf("table %q, want m2 and two that are unreachable", r.Stdout)
	}

	clitest.At(dead).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1s").Run("status").Want(t, app.ExitFailure, "no member answered")
}

func TestStatusHasOneLineForEachMember(t *testing.T) {
	for _, names := range []string{
		"m%d",
		"host%d.example:2380",
		"fencelock-%d.fencelock-peers:2380",
		"production-fencelock-%d.production-fencelock-peers:2380",
	} {
		for _, version := range []string{"0.1.0", "0.1.0+commit.ad86223562ab"} {
			state := clusterState{hasLeader: true}
			for i, role := range []string{"leader", "follower", "unknown"} {
				name := fmt.Sprintf(names, i)
				state.Members = append(state.Members, memberState{
					ID: "8e9e05c52164694d", Name: name, Role: role, Reachable: role != "unknown", Version: version,
					Revision: 1798851484045433, DBSize: 20 << 20,
					Clients: []string{"https://" + name}, Peers: []string{"https://" + name},
				})
			}

			var rows strings.Builder
			state.Table(&rows)
			var out strings.Builder
			require.NoError(t, output.Screen{Width: 80}.LayOut(&out, rows.String()))
			screen := out.String()
			lines := strings.Split(screen, "\n")
			for i, m := range state.Members {
				got, want := strings.Fields(lines[i+1]), []string{m.Name, m.Role, m.state()}
				if len(lines[i+1]) > 80 || len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
					t.Errorf("got\n%s\nwant line %d to begin with %q, and to fit in 80 columns", screen, i+2, want)
				}
			}
			if !strings.HasPrefix(lines[len(state.Members)+1], "(no room for ") {
				t.Errorf("got\n%s\nwant the omitted columns to be named below the last member", screen)
			}
		}
	}
}

// If the network drops large packets, heartbeats and reads still get through, but the first large entry blocks all writes.
func TestStatusOfALeaderThatCannotCommit(t *testing.T) {
	t.Parallel()
	const large = 16 << 10
	var links []*netfault.Proxy // to each member's port for peers
	members := clustertest.StartConfig(t, clustertest.Config{
		Election: 3 * time.Second, // so that a busy machine does not replace the leader, which would drop the entry
		Edit: func(i int, cfg *cluster.Config) {
			links = append(links[:i], netfault.New(t, cfg.ListenPeer[0]))
			cfg.InitialCluster[cfg.Name] = []string{links[i].Addr()} // all members share this map
		},
	})
	leader := members.Leader(t.Context())
	etcd := members.MemberClient(t, leader)
	status := func() string { return clitest.At(members.Endpoints()...).Run("status").Stdout }

	for _, link := range links {
		link.StallLarge(large)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := etcd.Put(ctx, "k", strings.Repeat("x", 16*large)); err == nil {
		t.Fatal("a large write has succeeded, want a timeout")
	}

	warning := fmt.Sprintf("member m%d: writes are waiting, but", leader)
	require.Eventually(t, time.Minute, 500*time.Millisecond, "status warns", func() bool { return strings.Contains(status(), warning) })
	screen, code := clitest.OnTerminal(t, members.Endpoint(leader), "", nil, "status")
	if code != app.ExitOK || strings.Count(screen, "unhealthy") != 1 || !strings.Contains(screen, "stop this member") {
		t.Errorf("got exit code %d and\n%s\nwant 0, one unhealthy member and the cure", code, screen)
	}
	if !strings.HasSuffix(screen, "so no lock can be acquired.\n") {
		t.Errorf("got\n%s\nwant the warning as the summary", screen)
	}

	for _, link := range links {
		link.Pass()
	}
	require.Eventually(t, time.Minute, 500*time.Millisecond, "all are ok again", func() bool {
		return strings.Count(status(), " ok ") == 3
	})
}

func TestHealth(t *testing.T) {
	t.Parallel()
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	cfg.ListenMetrics = "127.0.0.1:0"
	m, err := cluster.Start(clitest.Context(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	address := m.MetricsAddr()
	c := clitest.Caller{Env: []string{"FENCELOCK_SERVER_LISTEN_METRICS=" + address}}

	c.Run("health").Want(t, app.ExitOK).Prints(t, "ready\n")
	c.Run("health", "--live").Want(t, app.ExitOK).Prints(t, "alive\n")

	if err := m.Close(); err != nil {
		t.Error(err)
	}
	c.Run("health").Want(t, app.ExitFailure, "fencelock: health: ask http://"+address+"/readyz", "is the member running")
	clitest.Caller{}.Run("health", "--listen-metrics", "off").Want(t, app.ExitUsage, `--listen-metrics is "off"`)
}
