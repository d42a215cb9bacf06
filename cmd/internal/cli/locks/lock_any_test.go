//go:build unix

package locks

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLockAnyTellsTheCommandWhichLock(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c, caller := clitest.NewClient(t, cluster.Endpoints()), clitest.At(cluster.Endpoint(0))
	clitest.Lock(t, c, "phones/1")
	second := clitest.Lock(t, c, "phones/2")
	caller.Run("lock", "--any", "--try", "--no-command", "phones/1", "phones/2").Want(t, exitLocked, "all of them are locked")
	caller.Run("lock", "--any", "--shared", "phones/1").Want(t, exitLockFailure, "omit --shared")

	p := clitest.Start(t, cluster.Endpoint(0), "lock", "--any", "phones/1", "phones/2", "--",
		"sh", "-c", `echo "$FENCELOCK_LOCK ${FENCELOCK_SEQUENCER%#*}"`)
	require.NoError(t, second.Unlock(t.Context()))
	if got, want := p.Line(), "phones/2 phones/2"; got != want {
		t.Errorf("the command got %q, want %q", got, want)
	}
	p.Wait(0)
}
