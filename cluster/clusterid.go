package cluster

import (
	"context"

	"github.com/fencelock/fencelock/cluster/internal/clusterid"
)

// recordClusterID lets the member's snapshots name their cluster. The member must have caught up, because until then
// the leader's database may replace its own.
func (m *Member) recordClusterID(context.Context) error {
	return m.node.Attach(func() error {
		server := m.node.Server
		clusterid.Write(server.Backend(), server.Cluster().ID(), server.MemberID())
		return nil
	})
}
