//go:build release

package cluster_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The leader dies twice. If a majority remains, it elects another at once. Otherwise the rest wait for the leader's return.
func TestFailoverAtEachSize(t *testing.T) {
	t.Parallel()
	for _, size := range []struct{ voters, learners int }{{1, 0}, {1, 1}, {2, 0}, {2, 1}, {3, 1}, {4, 0}, {4, 1}} {
		t.Run(fmt.Sprintf("%+v", size), func(t *testing.T) {
			t.Parallel()
			c := clustertest.StartConfig(t, clustertest.Config{Members: size.voters, Election: slowElection})
			for range size.learners {
				c.AddLearner()
			}
			session := require.Must(c.MemberClient(t, 0).Grant(t.Context(), 200))(t)

			for range 2 {
				leader := c.Leader(t.Context())
				tooLate := time.Now().Add(slowElection - slowHeartbeat)
				c.Kill(leader)

				if size.voters > 2 {
					c.Leader(t.Context())
				} else {
					for _, m := range c.Members {
						eventually(t, "the member forgets its leader", func() bool { return m == nil || m.Leader() == 0 })
					}
				}
				if late := time.Since(tooLate); late > 0 {
					t.Errorf("the members reacted %v after Raft's own timeout could have begun, want them to before", late)
				}

				c.Restart(leader)
				c.WaitHealthy()
				require.Must(c.MemberClient(t, leader).KeepAliveOnce(t.Context(), session.ID))(t)
			}
		})
	}
}

// The election needs all three followers.
func TestSilentLeaderOfFourIsReplaced(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 4)

	c.awaitSuccessor(t, c.holdPolls)
}
