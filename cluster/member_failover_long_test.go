//go:build long

package cluster_test

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

// The only voter has no followers that could take turns to campaign.
func TestLearnerOutlivesItsOnlyVoter(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	i := c.AddLearner()

	c.Kill(0)
	eventually(t, "the learner forgets its leader", func() bool { return c.Members[i].Leader() == 0 })
	c.Restart(0)
	c.WaitHealthy()
}
