//go:build long && unix

package locks

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/locktest"
)

// A command that waits for a and b does not deadlock with a program that holds a and then asks for b.
func TestSeveralLocksBesideNestedOnes(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.NewClient(t, cluster.Endpoints())
	outer := locktest.MustLock(t, c, "a")
	command := clitest.Start(t, cluster.Endpoint(0), "lock", "b", "a", "--ttl", "1m", "--", "true")
	locktest.AwaitQueue(t, cluster.Client(t), "a", 2)

	locktest.MustUnlock(t, locktest.MustLock(t, c, "b"))
	locktest.MustUnlock(t, outer)
	command.Wait(app.ExitOK)
}
