//go:build long && unix

package locks

import (
	"os"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The holder is told why the cluster no longer knows its lock.
func TestLockReportsANewCluster(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	holder := clitest.Start(t, cluster.Endpoint(0), "lock", "x", "--ttl", "30s", "--", "sh", "-c", "echo held; exec sleep 60")
	holder.Line()

	cluster.Kill(0)
	require.NoError(t, os.RemoveAll(cluster.Config(0).DataDir))
	cluster.Restart(0)
	holder.Wait(exitLost, "fencelock: the cluster has been replaced")
}
