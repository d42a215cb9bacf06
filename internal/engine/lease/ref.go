package lease

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
)

// Ref refers to a lease in the cluster, and does not keep it alive. Its methods hedge their requests until ctx ends,
// and return etcd's own errors.
type Ref struct {
	ID  clientv3.LeaseID
	TTL time.Duration // the TTL that the cluster granted, or 0 if unknown

	Cluster uint64 // the ID of the cluster that granted the lease; set only by Grant and TryGrant

	conn  *conn.Conn
	clock Clock
	sent  time.Duration // the earliest time at which the TTL can have started
}

// grantReserve is the [conn.Policy.HedgeBeforeDeadline] of a grant. It is shorter than renewalReserve, because no lock
// is lost if a grant fails.
const grantReserve = 2 * time.Second

// Grant requests a lease. If the answer is lost or late, it requests another. The unused lease expires after its TTL,
// with nothing attached to it. Each duplicate thus costs the members two writes, so while they are congested, Grant
// sends one as late as it can.
func Grant(ctx context.Context, c *conn.Conn, clock Clock, ttl time.Duration) (*Ref, error) {
	return conn.Hedge(ctx, c, conn.Policy{HedgeBeforeDeadline: grantReserve}, granter(c, clock, ttl))
}

// TryGrant is like [Grant], but returns [conn.ErrOverloaded] instead of waiting for members that are overloaded.
func TryGrant(ctx context.Context, c *conn.Conn, clock Clock, ttl time.Duration) (*Ref, error) {
	return conn.TrySend(ctx, c, conn.Policy{HedgeBeforeDeadline: grantReserve}, granter(c, clock, ttl))
}

// granter returns a function that requests a lease once. Each attempt gets a lease of its own, whose TTL
// counts from when that attempt was sent.
func granter(c *conn.Conn, clock Clock, ttl time.Duration) func(context.Context) (*Ref, error) {
	return func(ctx context.Context) (*Ref, error) {
		sent := clock.Now()
		granted, err := c.GrantLease(ctx, int64((ttl+time.Second-1)/time.Second))
		if err != nil {
			return nil, err
		}

		cluster := granted.GetHeader().GetClusterId()
		id := clientv3.LeaseID(granted.ID)
		lifetime := time.Duration(granted.TTL) * time.Second
		return &Ref{ID: id, TTL: lifetime, Cluster: cluster, conn: c, clock: clock, sent: sent}, nil
	}
}

// Of returns a Ref to the lease with the given ID, regardless of who granted it.
func Of(c *conn.Conn, clock Clock, id int64) *Ref {
	return &Ref{ID: clientv3.LeaseID(id), conn: c, clock: clock}
}

// Renew renews the lease once, and returns it with its new TTL. If the lease has ended, the error is ErrGone.
func (r *Ref) Renew(ctx context.Context) (*Ref, error) {
	renewed := &Ref{ID: r.ID, conn: r.conn, clock: r.clock, sent: r.clock.Now()}
	outcome := renewAll(ctx, r.conn, []clientv3.LeaseID{r.ID}, noReserve)[0]
	if outcome.err != nil {
		return nil, outcome.err
	}
	renewed.TTL = outcome.ttl
	return renewed, nil
}

// Revoke ends the lease and deletes its keys. It is not an error if the lease has already ended.
func (r *Ref) Revoke(ctx context.Context) error {
	_, err := conn.Hedge(ctx, r.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
		return r.conn.Etcd.Revoke(ctx, r.ID)
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}

// Gone reports whether the cluster no longer has the lease or its keys. Unlike [Ref.State], it needs no permissions.
func (r *Ref) Gone(ctx context.Context) (bool, error) {
	state, err := conn.Hedge(ctx, r.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return r.conn.Etcd.TimeToLive(ctx, r.ID)
	})
	return err == nil && state.GrantedTTL == 0, err // TTL is also negative before the keys are deleted
}

// State returns the time that the lease has left, and its keys.
func (r *Ref) State(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
	return conn.Hedge(ctx, r.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return r.conn.Etcd.TimeToLive(ctx, r.ID, clientv3.WithAttachedKeys())
	})
}

// These are the default TTL of a session, and the limits of a TTL that can be requested.
const (
	DefaultTTL = 15 * time.Second
	MinTTL     = time.Second         // etcd grants whole seconds
	MaxTTL     = 250_000 * time.Hour // within etcd's limit of 9,000,000,000 s
)
