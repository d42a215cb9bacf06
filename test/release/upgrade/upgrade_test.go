//go:build release && linux

package upgrade

import (
	"encoding/json"
	"fmt"
	"html"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestUpgradeAndRollback(t *testing.T) {
	previous, current := buildRelease(t, lastRelease(t)), compile(t, "new", root)
	if previous.version == current.version {
		t.Fatalf("both builds have the version %q, want different ones", current.version)
	}

	c := startCluster(t, previous)
	checkKept := []func(){keepLocks(t, c, previous, current), keepLocks(t, c, current, previous)}
	goLoad := startGoLoad(t, c, previous, current)
	httpLoad := startHTTPLoad(t, c)

	// In every mix of versions, each member leads in turn and must serve every client.
	verify := func() {
		t.Logf("the members are %s, %s and %s", c.members[0].build.name, c.members[1].build.name, c.members[2].build.name)
		for _, m := range c.members {
			c.moveLeader(t, m)
			goLoad.awaitProgress(t)
			httpLoad.awaitProgress(t)
		}
		wantVersions(t, c, current)
		previous.run(t, c, "status")
	}
	verify()

	for i, m := range c.members {
		c.restart(t, m, current) // the first two are followers, and the last is the leader
		verify()
		if i == 0 {
			checkRenewedHolds(t, c, previous, current)
		}
	}

	for _, m := range c.members {
		c.moveLeader(t, m) // each one hands over the lead as it stops
		c.restart(t, m, previous)
		verify()
	}

	httpLoad.finish(t)
	goLoad.finish(t)
	for _, check := range checkKept {
		check()
	}
}

// keepLocks takes two locks with the holder's version: one that a process keeps renewing, and a hold that nobody renews.
// The function that it returns checks that both are still held, and releases the hold with the other version.
func keepLocks(t *testing.T, c *cluster, holder, other *build) (check func()) {
	t.Helper()
	hold := holder.run(t, c, "acquire", "kept/hold-"+holder.name, "--ttl", "1h", "--reason", "outlasts the upgrade")

	stdin, input, err := os.Pipe()
	require.NoError(t, err)
	defer stdin.Close()
	t.Cleanup(func() { input.Close() })

	cmd := holder.command(t.Context(), c, "lock", "kept/process-"+holder.name, "--", "sh", "-c", "echo holding; cat")
	cmd.Stdin = stdin
	process := startProcess(t, cmd)
	require.Eventually(t, testTimeout, 20*time.Millisecond, "the command has its lock", func() bool {
		return strings.Contains(process.Text(), "holding")
	})

	return func() {
		t.Helper()
		other.run(t, c, "release", hold) // fails if the lock is no longer held
		input.Close()
		require.Eventually(t, testTimeout, 20*time.Millisecond, "the command has exited", func() bool { return !process.Running() })
		if process.Code() != 0 {
			t.Errorf("the %s client did not keep its lock: got exit code %d, want 0:\n%s", holder.name, process.Code(), process.Text())
		}
	}
}

// wantVersions checks the versions that the current status command, console and metrics show.
func wantVersions(t *testing.T, c *cluster, current *build) {
	t.Helper()
	want := map[string]string{}
	for _, m := range c.members {
		want[m.peer] = m.build.version
	}
	mixed := slices.ContainsFunc(c.members, func(m *member) bool { return m.build != c.members[0].build })
	const warning = "different versions"

	var status struct {
		Mixed   bool `json:"mixed_versions"`
		Members []struct{ Name, Version string }
	}
	require.NoError(t, json.Unmarshal([]byte(current.run(t, c, "status", "--output", "json")), &status))
	if status.Mixed != mixed || len(status.Members) != len(c.members) {
		t.Errorf("got the status %+v, want three members, and mixed_versions %t", status, mixed)
	}
	for _, m := range status.Members {
		if m.Version != want[m.Name] {
			t.Errorf("member %s: got the version %q, want %q", m.Name, m.Version, want[m.Name])
		}
	}

	showsVersions := func(text string) bool {
		for _, version := range want {
			if !strings.Contains(text, version) {
				return false
			}
		}
		return strings.Contains(text, warning) == mixed
	}
	if table := current.run(t, c, "status"); !showsVersions(table) {
		t.Errorf("want the versions %q, and a warning only if they differ; got the status\n%s", want, table)
	}

	for _, m := range c.members {
		if m.build != current {
			continue
		}
		if label := fmt.Sprintf("version=%q} 1", current.version); !strings.Contains(get(m.metrics, "/metrics"), label) {
			t.Errorf("member %s has no metric with %s", m.peer, label)
		}
		require.Eventually(t, testTimeout, 200*time.Millisecond, "the console of "+m.peer+" shows the versions", func() bool {
			return showsVersions(html.UnescapeString(get(m.http, "/console/cluster")))
		})
	}
}
