//go:build long

package binary

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A hold lasts for its TTL, and not much longer, even if the member restarts twice.
func TestHoldsEndInSpiteOfRestarts(t *testing.T) {
	t.Parallel()
	const (
		ttl        = 11 * time.Second
		perRestart = 3 * time.Second // the bound in docs/design/design.md
		noticed    = time.Second     // etcd looks for expired leases twice a second
	)

	client := clustertest.FreeAddress(t)
	args := append(program.MemberArgs(t.TempDir()+"/data", client, clustertest.FreeAddress(t)), "--listen-http", "off")
	member := program.Start(t, args...)
	member.AwaitLine(t, "ready ")

	began := time.Now()
	run(t, "acquire", "release", "--ttl", ttl.String(), "--reason", "a test", "--endpoints", client).want(t, 0)
	latest := time.Now().Add(ttl + noticed)

	for range 2 {
		<-time.After(4500 * time.Millisecond) // a restart must not add this elapsed time back to the TTL
		stopped := time.Now()
		member.Stop(t, syscall.SIGTERM)
		member = program.Start(t, args...)
		member.AwaitLine(t, "ready ")
		latest = latest.Add(time.Since(stopped) + perRestart)
	}

	require.Eventually(t, program.Timeout, 200*time.Millisecond, "the lock is free", func() bool {
		asked := time.Now()
		free := run(t, "lock", "--try", "--endpoints", client, "release", "--", "true").code == 0
		switch {
		case free && time.Since(began) < ttl:
			t.Fatalf("the lock was free after %v, want at least %v", time.Since(began), ttl)
		case !free && asked.After(latest):
			t.Fatalf("the lock was still taken after %v, want at most %v", asked.Sub(began), latest.Sub(began))
		}
		return free
	})

	member.Stop(t, syscall.SIGTERM)
}

// A member needs credentials to join a cluster, but not to restart.
func TestRestartNeedsNoCredentials(t *testing.T) {
	t.Parallel()
	j := newJoiner(t, clustertest.Start(t, 1).Endpoint(0))
	for _, args := range [][]string{nil, {"--user", "root"}, {"--cert", "gone.pem", "--key", "gone.key"}} {
		member := program.Start(t, append(j.args, args...)...)
		member.AwaitLine(t, "ready ")
		member.Stop(t, syscall.SIGTERM)
	}
}

// A member whose data is damaged exits with the only code after which systemd does not restart it.
func TestDamageIsNotRestarted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir() + "/data"
	args := program.MemberArgs(dir, clustertest.FreeAddress(t), clustertest.FreeAddress(t))
	member := program.Start(t, args...)
	member.AwaitLine(t, "ready ")
	member.Stop(t, syscall.SIGTERM)

	require.NoError(t, os.Remove(dir+"/member/snap/db"))
	run(t, args...).want(t, 6, "damaged")

	unit := require.File(t, "../../../deploy/systemd/fencelock.service")
	for _, line := range []string{"RestartPreventExitStatus=6", "Restart=always", "StartLimitIntervalSec=0"} {
		if !strings.Contains(unit, "\n"+line+"\n") {
			t.Errorf("the unit lacks the line %q", line)
		}
	}
}
