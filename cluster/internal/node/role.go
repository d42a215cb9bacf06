package node

import (
	"go.uber.org/zap"
)

// IsLeader reports whether the member believes that it is the leader.
func (n *Node) IsLeader() bool { return n.Server.Leader() == n.Server.MemberID() }

// HasLeader reports whether the member knows of a leader, which may be itself.
func (n *Node) HasLeader() bool { return n.Server.Lead() != 0 }

// Backlog returns how many committed entries the member has yet to apply.
func (n *Node) Backlog() uint64 {
	applied := n.Server.AppliedIndex()
	return max(n.Server.CommittedIndex(), applied) - applied
}

// IsVoter reports whether the member knows that it is a voter. It returns false for a removed
// member, for which etcd's IsLearner would panic.
func (n *Node) IsVoter() bool {
	me := n.Server.Cluster().Member(n.Server.MemberID())
	return me != nil && !me.IsLearner
}

// CheckOnlyVoter reports whether the cluster has just one voter. It blocks if the apply loop does.
func (n *Node) CheckOnlyVoter() bool {
	voters := 0
	for _, member := range n.Server.Cluster().Members() {
		if !member.IsLearner {
			voters++
		}
	}
	n.onlyVoter.Store(voters == 1)
	return voters == 1
}

// OnlyVoter returns the last result of CheckOnlyVoter, which a running member calls every election timeout.
func (n *Node) OnlyVoter() bool { return n.onlyVoter.Load() }

// HandOver moves leadership to another member, if this one leads. etcd tries for 5 s plus two
// election timeouts, or until it is stopped.
func (n *Node) HandOver() {
	if err := n.Server.TryTransferLeadershipOnShutdown(); err != nil {
		n.Log.Info("leadership was not handed over", zap.Error(err))
	}
}
