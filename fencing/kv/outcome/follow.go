package outcome

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A client stays with one member, and asks all members for their state from time to time.
// It starts soon but not at once, so that short-lived programs do not pay for it.
const (
	askMembersFirst      = 100 * time.Millisecond
	askMembersEvery      = 10 * time.Second
	checkGenerationEvery = time.Second // another member has taken over: perhaps there is a new leader
)

// Follow keeps the requests of an etcd client with the leader, which serves writes and
// watches fastest, until ctx ends. It also repeats [Members.CheckCluster], for a client that
// sends no requests or was made without [Members.Options].
func (m *Members) Follow(ctx context.Context, etcd *clientv3.Client) {
	timer := time.NewTimer(askMembersFirst)
	defer timer.Stop()
	generation, asked := m.Generation()-1, time.Time{}
	for {
		select {
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		if generation != m.Generation() || time.Since(asked) > askMembersEvery {
			if m.CheckCluster(ctx) != nil {
				return
			}
			m.askAll(ctx, etcd)
			generation, asked = m.Generation(), time.Now()
		}
		timer.Reset(checkGenerationEvery)
	}
}

// askAll asks each connected member once, and selects the leader.
func (m *Members) askAll(ctx context.Context, etcd *clientv3.Client) {
	generation, leader := m.Generation(), int64(0)
	members := pb.NewMaintenanceClient(etcd.ActiveConnection())
	for n := range int64(len(etcd.Endpoints())) {
		ctx, cancel := context.WithTimeout(ctx, checkGenerationEvery)
		status, err := members.Status(m.attempt(ctx, generation, n), &pb.StatusRequest{})
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			leader = n
		}
	}
	m.generation.CompareAndSwap(generation, generation+leader)
}
