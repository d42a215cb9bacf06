package cluster

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"

	"github.com/fencelock/fencelock/cluster/internal/etcdmetrics"
)

// takeOverRevocation makes the member revoke expired leases instead of etcd, which lets a former
// leader end a lease that its successor is renewing. That happens when a leader wakes from a pause:
// before it has read of the new term, its clock says that leases have expired.
//
// etcd's lessor sends expired leases to a channel. The server must be ready, because it has then
// taken the channel that it listens on, and never learns of the new one.
func takeOverRevocation(server *etcdserver.EtcdServer) {
	lessor := lessorOf(server)
	expired := make(chan []*lease.Lease, cap(lessor.ExpiredLeasesC()))
	mu := unexported[sync.RWMutex](lessor, "mu")
	mu.Lock()
	*unexported[chan []*lease.Lease](lessor, "expiredC") = expired
	mu.Unlock()

	revoked := etcdmetrics.Counter("etcd_debugging_server_lease_expired_total", "The total number of expired leases.")
	server.GoAttach(func() {
		for {
			select {
			case leases := <-expired:
				revoked.Add(float64(revoke(server, lessor, leases)))
			case <-server.StoppingNotify():
				return
			}
		}
	})
}

// revoke proposes to revoke those of the leases that have expired in the member's current term, and
// returns their number. If the proposal is lost, the lessor sends them again, or the next leader does.
func revoke(server *etcdserver.EtcdServer, lessor lease.Lessor, leases []*lease.Lease) int {
	term := leadingTerm(server) // first: the list may be from an earlier term
	var requests []*pb.InternalRaftRequest
	for _, l := range leases {
		if lessor.Lookup(l.ID) == l && l.Remaining() <= 0 {
			requests = append(requests, &pb.InternalRaftRequest{
				Header:      &pb.RequestHeader{ID: server.NextRequestID(), Username: "root"},
				LeaseRevoke: &pb.LeaseRevokeRequest{ID: int64(l.ID)},
			})
		}
	}
	if term == 0 || len(requests) == 0 {
		return 0
	}
	ctx, cancel := context.WithTimeout(context.Background(), server.Cfg.ElectionTimeout())
	defer cancel()
	if proposeInTerm(ctx, server, term, requests...) != nil {
		return 0
	}
	return len(requests)
}
