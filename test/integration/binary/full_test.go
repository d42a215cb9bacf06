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

// A dead member keeps the alarm of a full store from being cleared. It can be replaced or removed, as the runbook says, and
// locks stay held.
func TestDeadMemberInFullStore(t *testing.T) {
	t.Parallel()
	for _, cure := range []string{"replace", "remove"} {
		t.Run(cure, func(t *testing.T) {
			t.Parallel()
			c := program.NewCluster(t, "--quota", "16MiB")
			members := []*program.Process{c.StartMember(t, 0), c.StartMember(t, 1), c.StartMember(t, 2)}
			for _, member := range members {
				member.AwaitLine(t, "ready ")
			}
			at := []string{"--endpoints", c.EndpointList(), "--request-timeout", "15s"}
			fencelock := func(args ...string) result { return run(t, append(args, at...)...) }

			held := strings.TrimSpace(fencelock("acquire", "held", "--ttl", "1h", "--reason", "test").want(t, 0).stdout)
			ballast := strings.TrimSpace(fencelock("acquire", "ballast/1", "--ttl", "1h", "--reason", "test").want(t, 0).stdout)
			for i, full := 0, false; !full; i++ {
				put := program.Command(t, append([]string{"kv", "put", "ballast/1", strconv.Itoa(i), "-", "--sequencer", ballast}, at...)...)
				put.Stdin = strings.NewReader(strings.Repeat("x", 900_000))
				out, err := put.CombinedOutput()
				full = strings.Contains(string(out), "store is full")
				if !full && (err != nil || i == 100) {
					t.Fatalf("put %d: got %v and %q, want the store to fill up", i, err, out)
				}
			}
			fencelock("release", ballast).want(t, 0)

			members[2].Stop(t, syscall.SIGKILL)
			dead := c.Args[2][slices.Index(c.Args[2], "--name")+1]
			fencelock("alarm", "clear").want(t, 1, dead+" does not answer", "runbook.md#a-member-is-dead-while-the-store-is-full")

			switch cure {
			case "replace":
				require.NoError(t, os.RemoveAll(c.Dirs[2]))
				fencelock("member", "replace", dead, "--yes").want(t, 0)
				c.StartMember(t, 2).AwaitLine(t, "ready ")
			case "remove":
				fencelock("member", "remove", dead, "--yes").want(t, 0)
			}

			fencelock("store", "purge", "--prefix", "ballast/", "--yes").want(t, 0)
			fencelock("alarm", "clear").want(t, 0)
			fencelock("acquire", "new", "--ttl", "1m", "--reason", "test").want(t, 0)
			fencelock("check", held).want(t, 0)
		})
	}
}
