package cluster_test

import (
	"errors"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

// A write that a follower has forwarded to a dead leader ends because of the election. Left to etcd, it would time
// out, and the member that does not become the leader would report a lost connection.
func TestElectionEndsLostWrites(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader(t.Context())
	c.Cut(leader)
	var writes sync.WaitGroup
	for _, i := range []int{(leader + 1) % 3, (leader + 2) % 3} {
		etcd := c.MemberClient(t, i)
		writes.Go(func() {
			// On a busy machine, the write may arrive after the election, or the election may take several rounds.
			_, err := etcd.Put(t.Context(), "k", "v")
			if err != nil && !errors.Is(err, rpctypes.ErrTimeoutDueToLeaderFail) && !errors.Is(err, rpctypes.ErrNoLeader) {
				t.Errorf("a write at member %d: got %v, want ErrTimeoutDueToLeaderFail", i, err)
			}
		})
	}
	writes.Wait()
}
