package conn

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// GrantLease requests a lease, as one attempt of [Hedge]. Its errors are etcd's own, or match [ErrOldEtcd]. Every session
// begins with this request, so it is where the connection learns which cluster it is talking to, and whether that is a
// plain etcd.
func (c *Conn) GrantLease(ctx context.Context, seconds int64) (*pb.LeaseGrantResponse, error) {
	finishVersionCheck, err := c.startVersionCheck(ctx)
	if err != nil {
		return nil, clientv3.ContextError(ctx, err)
	}

	var header metadata.MD
	leases := clientv3.RetryLeaseClient(c.Etcd)
	request := &pb.LeaseGrantRequest{TTL: seconds}
	granted, err := leases.LeaseGrant(Sheddable.Label(ctx), request, grpc.WaitForReady(true), grpc.Header(&header))
	if err != nil {
		_ = finishVersionCheck(0) // the next attempt checks again
		return nil, clientv3.ContextError(ctx, err)
	}

	byMember := len(header.Get(keys.MemberVersion)) > 0
	if byMember {
		_ = finishVersionCheck(0) // our members embed a recent etcd
	} else if err := finishVersionCheck(surveyGrace); err != nil {
		_, _ = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: granted.ID}) // if this fails, the lease expires
		return nil, err
	}
	c.endVersionCheck()

	c.NoteCluster(granted.GetHeader().GetClusterId())
	c.grantedByMember.Store(byMember)
	return granted, nil
}

// MayBePlainEtcd reports whether the cluster could be a plain etcd. That is ruled out if one of our members has
// granted the latest lease.
func (c *Conn) MayBePlainEtcd() bool { return !c.grantedByMember.Load() }
