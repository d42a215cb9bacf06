package admin

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestDeletionSparesTheNeighborsOfAPrefix(t *testing.T) {
	t.Parallel()
	endpoints := clustertest.Start(t, 1).Endpoints()
	c, locks := clitest.At(endpoints...), clitest.NewClient(t, endpoints)
	stays := map[string]bool{"orders/1": false, "orders/17": false, "session:1": false, "orders-archive/1": true, "sessions": true}
	for name := range stays {
		require.NoError(t, clitest.PutRecord(t, locks, name, 1))
	}

	for _, prefix := range []string{"orders", "orders/1", "café"} {
		c.Run("store", "purge", "--prefix", prefix, "-y").Want(t, app.ExitUsage, "as in "+prefix+"/")
		c.Run("sql", "postgresql", "--prune", prefix, "--allow-empty").Want(t, app.ExitUsage, "as in "+prefix+"/").Prints(t, "")
	}
	c.Run("store", "purge", "--prefix", "orders/", "-y").Want(t, app.ExitOK)
	c.Run("store", "purge", "--prefix", "session:", "-y").Want(t, app.ExitOK)

	for name, want := range stays {
		if got := require.Must(locks.Peek(t.Context(), name, "k"))(t).Found; got != want {
			t.Errorf("the record of %s exists: got %v, want %v", name, got, want)
		}
	}
}
