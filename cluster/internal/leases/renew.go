package leases

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/lease"
	"golang.org/x/time/rate"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// Renewals renews leases in etcd's place. It serves the member's clients (stream.go), and its followers (forward.go).
type Renewals struct {
	node        *node.Node
	confirmer   *confirmer
	forwarder   forwarder
	warnings    rate.Sometimes               // limits the warnings about renewals that cannot be forwarded
	checkpoints atomic.Pointer[Checkpointer] // nil until etcd has started
	waiting     chan struct{}                // a semaphore; each renewal that a stream runs in the background holds one slot
}

// NewRenewals returns the Renewals of a member with this election timeout. user returns the name of a request's user.
// The node must not have been started.
func NewRenewals(n *node.Node, election time.Duration, user func(context.Context) string) *Renewals {
	r := &Renewals{
		node:      n,
		forwarder: forwarder{user: user},
		warnings:  rate.Sometimes{Interval: warnInterval},
		waiting:   make(chan struct{}, maxWaiting),
	}
	r.confirmer = newConfirmer(election, func() uint64 { return leadingTerm(n.Server) }, n.LeadsIn)
	n.ServeRenewal = r.serveFollower
	return r
}

// SetCheckpointer gives r the member's Checkpointer, which can be created only after etcd has started.
func (r *Renewals) SetCheckpointer(c *Checkpointer) { r.checkpoints.Store(c) }

// renew answers a client's renewal, which arrived at the given time. The TTL in the answer is 0 if the lease is gone.
// It keeps retrying across elections until ctx ends.
func (r *Renewals) renew(ctx context.Context, id lease.LeaseID, arrived time.Time) (*pb.LeaseKeepAliveResponse, error) {
	server := r.node.Server
	// As in etcd, the header is built before the renewal. If that succeeds, the lease was alive at the header's
	// revision, which need not be true of a revision that is read afterwards.
	header := r.header()
	if err := r.checkPermissions(ctx, id); err != nil {
		return nil, err
	}

	for {
		var ttl int64
		var err error
		newLeader := server.LeaderChangedNotify()
		if r.node.IsLeader() {
			ttl, err = r.renewAsLeader(ctx, id, arrived)
		} else {
			// sim:reached leases: a follower forwards a renewal
			ttl, err = r.forwarder.forward(ctx, newLeader, func(ctx context.Context) (int64, error) { return r.askLeader(ctx, id) })
		}

		switch {
		case err == nil:
			return &pb.LeaseKeepAliveResponse{Header: header, ID: int64(id), TTL: ttl}, nil
		case errors.Is(err, lease.ErrLeaseNotFound):
			return &pb.LeaseKeepAliveResponse{Header: header, ID: int64(id)}, nil
		}

		wait.For(newLeader, node.RetryDelay)
		if ctx.Err() != nil || wait.Closed(server.StoppingNotify()) {
			return nil, rpctypes.ErrGRPCNoLeader
		}
	}
}

func (r *Renewals) header() *pb.ResponseHeader {
	server := r.node.Server
	return &pb.ResponseHeader{
		ClusterId: uint64(server.Cluster().ID()),
		MemberId:  uint64(server.MemberID()),
		Revision:  server.KV().Rev(),
		RaftTerm:  server.Term(),
	}
}

// renewAsLeader renews a lease, and returns its TTL in seconds. After any error but lease.ErrLeaseNotFound, another
// attempt may succeed.
func (r *Renewals) renewAsLeader(ctx context.Context, id lease.LeaseID, arrived time.Time) (int64, error) {
	if err := r.confirmer.await(ctx, arrived); err != nil {
		return 0, err
	}

	// A lease that this member does not know may still exist. It may have been granted through a member that has
	// applied more of the log, or by a new leader since the last poll. Catch up before telling its holder that it is
	// gone.
	lessor := etcdinternals.Lessor(r.node.Server)
	if lessor.Lookup(id) == nil {
		if err := r.node.Server.LinearizableReadNotify(ctx); err != nil {
			return 0, err
		}
	}
	return r.extend(ctx, id)
}

// extend makes a lease last for at least its TTL, and returns the TTL in seconds.
//
// A new leader gives each lease its TTL plus an election timeout. etcd's Renew would cut that back to the TTL, but the
// former leader may still be answering renewals that rely on the extra time; see condition 4 in the package comment. So
// extend leaves the expiry of such a lease alone. If the lease has a checkpoint (its remaining time, recorded in the
// Raft log), that must still be raised, or the next leader would start from the old value.
func (r *Renewals) extend(ctx context.Context, id lease.LeaseID) (int64, error) {
	lessor := etcdinternals.Lessor(r.node.Server)
	l := lessor.Lookup(id)
	if l == nil || !hasExtraTime(l) {
		return lessor.Renew(id)
	}
	if !etcdinternals.HasCheckpoint(lessor, l) {
		return l.TTL(), nil
	}

	checkpoints := r.checkpoints.Load()
	if checkpoints == nil { // the member is starting
		return 0, lease.ErrNotPrimary
	}
	return l.TTL(), checkpoints.beforeRenew(ctx, id)
}

// hasExtraTime reports whether a lease has more than its TTL left, on a member that leads.
func hasExtraTime(l *lease.Lease) bool {
	return !l.Demoted() && l.Remaining() > time.Duration(l.TTL())*time.Second
}

// renewsAtOnce reports whether a renewal can be answered from memory: a recent poll has confirmed that this member
// leads, and the lease is alive and has no checkpoint that would have to be raised through the Raft log.
func (r *Renewals) renewsAtOnce(id lease.LeaseID, arrived time.Time) bool {
	if !r.confirmer.isConfirmed(arrived) {
		return false
	}
	lessor := etcdinternals.Lessor(r.node.Server)
	l := lessor.Lookup(id)
	return l != nil && !l.Demoted() && l.Remaining() > 0 && !etcdinternals.HasCheckpoint(lessor, l)
}

// checkPermissions applies etcd's rule that the caller must be allowed to write every key of the
// lease. It uses the keys and rights that this member has applied so far.
func (r *Renewals) checkPermissions(ctx context.Context, id lease.LeaseID) error {
	return r.checkKeys(ctx, id, r.node.Server.AuthStore().IsPutPermitted)
}

// checkKeys requires a user, who must be an administrator or be permitted each key of the lease.
func (r *Renewals) checkKeys(ctx context.Context, id lease.LeaseID, permitted func(*auth.AuthInfo, []byte) error) error {
	store := r.node.Server.AuthStore()
	if !store.IsAuthEnabled() {
		return nil
	}

	// Admission has identified the user, unless the stream was opened before authentication was enabled.
	caller, err := r.node.Server.AuthInfoFromCtx(ctx)
	switch {
	case err != nil:
		return rpctypes.ErrGRPCInvalidAuthToken
	case caller == nil:
		return rpctypes.ErrGRPCUserEmpty
	}

	current := &auth.AuthInfo{Username: caller.Username, Revision: math.MaxUint64} // so etcd never finds the revision too old
	if store.IsAdminPermitted(current) == nil {
		return nil
	}
	for _, key := range Keys(r.node.Server, int64(id)) {
		if permitted(current, []byte(key)) != nil {
			return rpctypes.ErrGRPCPermissionDenied
		}
	}
	return nil
}
