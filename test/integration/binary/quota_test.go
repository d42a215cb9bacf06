//go:build long

package binary

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// The quota has been raised, and a replacement is installed with the earlier one, which the data has outgrown. It is
// refused, and the cluster goes on. A restart with that quota is not refused, so the tools have to point at that member.
func TestMemberWithALowerQuota(t *testing.T) {
	t.Parallel()
	c := program.NewCluster(t, "--quota", "64MiB")
	members := []*program.Process{c.StartMember(t, 0), c.StartMember(t, 1), c.StartMember(t, 2)}
	for _, member := range members {
		member.AwaitLine(t, "ready ")
	}

	name := c.Args[2][slices.Index(c.Args[2], "--name")+1]
	withOldQuota := slices.Clone(c.Args[2])
	withOldQuota[slices.Index(withOldQuota, "64MiB")] = "2MiB"
	at := []string{"--endpoints", c.EndpointList(), "--request-timeout", "30s"}
	fencelock := func(args ...string) result { return run(t, append(args, at...)...) }
	lockAt := func(i int) result {
		return run(t, "acquire", "at/"+strconv.Itoa(i), "--ttl", "1m", "--reason", "test",
			"--endpoints", c.Endpoints[i], "--request-timeout", "30s")
	}

	held := strings.TrimSpace(fencelock("acquire", "ballast", "--ttl", "1h", "--reason", "test").want(t, 0).stdout)
	for i := range 3 {
		put := program.Command(t, append([]string{"kv", "put", "ballast", strconv.Itoa(i), "-", "--sequencer", held}, at...)...)
		put.Stdin = strings.NewReader(strings.Repeat("x", 900_000))
		require.Must(put.Output())(t)
	}

	members[2].Stop(t, syscall.SIGKILL)
	require.NoError(t, os.RemoveAll(c.Dirs[2]))
	fencelock("member", "replace", name, "--yes").want(t, 0)

	refusal, _ := program.Start(t, withOldQuota...).AwaitLine(t, "fencelock: ")
	if want := "start it with --quota 64MiB (FENCELOCK_SERVER_QUOTA=64MiB)"; !strings.Contains(refusal, want) {
		t.Fatalf("the replacement says %q, want %q in it", refusal, want)
	}
	lockAt(0).want(t, 0)

	replacement := c.StartMember(t, 2)
	replacement.AwaitLine(t, "ready ")
	lockAt(1).want(t, 0)
	if status := fencelock("status").want(t, 0).stdout; strings.Contains(status, "quota") || strings.Contains(status, "learner") {
		t.Errorf("got the status\n%s\nwant three voters with the same quota", status)
	}

	replacement.Stop(t, syscall.SIGTERM)
	program.Start(t, withOldQuota...).AwaitLine(t, "ready ")
	if code := lockAt(2).code; code == 0 {
		t.Fatal("got a lock from the member whose store is full, want an alarm")
	}

	status := fencelock("status").want(t, 0).stdout
	for _, want := range []string{"quotas differ: 2MiB on " + name + "; 64MiB on ", "\nalarm NOSPACE, raised by member " + name + "\n"} {
		if strings.Count(status, want) != 1 {
			t.Errorf("got the status\n%s\nwant %q in it once", status, want)
		}
	}
	fencelock("alarm", "clear").want(t, 1, "2MiB on "+name, "restart the members that have less with --quota 64MiB")
}
