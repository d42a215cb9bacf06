package lease

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Lease is a lease that the cluster has granted.
type Lease struct {
	ID      clientv3.LeaseID
	TTL     time.Duration
	etcd    *clientv3.Client
	members *outcome.Members
	clock   Clock
	sent    time.Duration
}

// Grant requests a lease. If the answer is lost or late, it requests another. The spare
// one ends after its TTL, with nothing attached to it.
func Grant(ctx context.Context, etcd *clientv3.Client, members *outcome.Members, clock Clock, ttl time.Duration) (*Lease, error) {
	l := &Lease{etcd: etcd, members: members, clock: clock, sent: clock.Now()} // before the first attempt, so the lease is no older
	granted, err := outcome.Ask(ctx, members, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return etcd.Grant(ctx, int64((ttl+time.Second-1)/time.Second))
	})
	if err != nil {
		return nil, err
	}
	l.ID, l.TTL = granted.ID, time.Duration(granted.TTL)*time.Second
	return l, nil
}

// Keep returns the Keeper of the lease. observe is called after each renewal, and onEnd
// once, with the reason why the lease ended.
func (l *Lease) Keep(observe func(took time.Duration, err error), onEnd func(cause error)) *Keeper {
	return Keep(l.clock, func(ctx context.Context) (time.Duration, error) {
		sent := time.Now()
		resp, err := outcome.Ask(ctx, l.members, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
			return l.etcd.KeepAliveOnce(ctx, l.ID)
		})
		if err == nil || ctx.Err() != context.Canceled { // a renewal that the end of the session cuts short says nothing
			observe(time.Since(sent), err)
		}
		switch {
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			return 0, ErrGone
		case err != nil:
			return 0, err
		}
		return time.Duration(resp.TTL) * time.Second, nil
	}, l.sent, l.TTL, onEnd)
}
