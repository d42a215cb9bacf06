package console

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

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
		page := awaitPage(t, s, "/cluster", "The quota was reached on m0.")
		return strings.Contains(page, "<h1>No lock can be acquired, and the members’ quotas differ: "+quotas)
	})
	wantNoText(t, awaitPage(t, s, "", quotas), "store purge")
}

// The viewer cannot see the member with the low quota, or that quota has been raised.
func TestPurgingComesFirstOnlyWithoutRoom(t *testing.T) {
	for inUse, want := range map[int64]string{4 << 20: "fencelock status", 64 << 20: "fencelock store usage"} {
		state := admin.State{Reachable: true, LeaderID: 1, DBSize: 64 << 20, DBInUse: inUse, Quota: 64 << 20}
		state.Alarms = []admin.Alarm{{Type: etcdserverpb.AlarmType_NOSPACE, Member: "unasked"}}
		s := &snapshot{members: []member{{Up: true, State: state}, {Up: true}}}
		if got := problems(s)[0].Steps[0].Command; got != want {
			t.Errorf("with %d bytes in use: got %q first, want %q", inUse, got, want)
		}

		var banner strings.Builder
		require.NoError(t, templates().ExecuteTemplate(&banner, "banners", newFrame(httptest.NewRequest("GET", Path, nil), s)))
		if _, got, _ := strings.Cut(banner.String(), "<code>"); !strings.HasPrefix(got, want) {
			t.Errorf("with %d bytes in use: got %s, want %q first", inUse, &banner, want)
		}
	}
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
