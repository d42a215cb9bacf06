package console

import (
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMixedVersions(t *testing.T) {
	running := func(version string) member {
		return member{Up: true, State: admin.State{Reachable: true, LeaderID: 1, Version: version}}
	}
	notAsked := member{Up: true}

	for _, c := range []struct {
		name    string
		members []member
		want    int
	}{
		{"one version", []member{running("0.1.0"), running("0.1.0"), notAsked}, 0},
		{"two versions", []member{running("0.1.0"), running("0.2.0"), running("0.1.0")}, 1},
		{"a member that reports none", []member{running("0.1.0"), running("")}, 1},
		{"no member reports one", []member{running(""), running("")}, 0},
	} {
		if got := problems(&snapshot{members: c.members}); len(got) != c.want {
			t.Errorf("%s: got %v, want %d problems", c.name, got, c.want)
		}
	}
}

// The member with the old quota has stopped the cluster. No page advises deleting records before it names that member.
func TestQuotaThatDiffers(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 3, Edit: func(i int, cfg *cluster.Config) {
		cfg.Quota = 128 << 20
		if i == 0 {
			cfg.Quota = 64 << 20
		}
	}})
	s := newConsole(t, client.Config{Endpoints: c.Endpoints()})
	const quotas = "64MiB on m0; 128MiB on m1, m2"
	awaitPage(t, s, "/cluster", "<h1>The members’ quotas differ: "+quotas)

	c.SetFull(t, true)
	require.Eventually(t, time.Minute, 100*time.Millisecond, "the quotas come before the alarm and its member", func() bool {
		return strings.Contains(awaitPage(t, s, "/cluster", "The quota was reached on m0."), "<h1>The members’ quotas differ: "+quotas)
	})
	wantNoText(t, awaitPage(t, s, "", quotas), "store purge")
}

func TestDiskThatIsNearlyFull(t *testing.T) {
	with := func(name string, free *int64) member {
		return member{Up: true, State: admin.State{Member: admin.Member{Name: name}, Reachable: true, LeaderID: 1, DiskFree: free}}
	}

	got := problems(&snapshot{members: []member{with("older", nil), with("full", new(int64(3<<20))), with("roomy", new(int64(1<<40)))}})
	if len(got) != 1 || got[0].Summary != "The disk of full is nearly full" || !strings.Contains(got[0].Impact, "3 MiB free") {
		t.Errorf("got %v, want only the member that has 3 MiB free", got)
	}
}
