package leases

import (
	"cmp"
	"context"
	"reflect"
	"sync"
	"time"

	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/node"
)

// Of returns the Checkpointer of a *cluster.Member.
func Of(member any) *Checkpointer {
	return (*Checkpointer)(reflect.ValueOf(member).Elem().FieldByName("checkpoints").UnsafePointer())
}

// AppliedIndex returns the index of the last Raft entry that the member has applied.
func (c *Checkpointer) AppliedIndex() uint64 { return c.server.AppliedIndex() }

// Checkpoints returns the checkpoints in the member's database, in seconds by lease.
func (c *Checkpointer) Checkpoints() map[int64]int64 {
	tx := c.server.Backend().ConcurrentReadTx()
	tx.RLock()
	defer tx.RUnlock()
	stored := map[int64]int64{}
	for _, l := range schema.MustUnsafeGetAllLeases(tx) {
		if l.RemainingTTL > 0 {
			stored[l.ID] = l.RemainingTTL
		}
	}
	return stored
}

// Remaining returns the time that a lease has left, on a member that leads.
func (c *Checkpointer) Remaining(id int64) time.Duration {
	return c.lessor.Lookup(lease.LeaseID(id)).Remaining()
}

// ProposeCheckpoint proposes a checkpoint as if the member had computed it in term. It does not
// wait for the result.
func (c *Checkpointer) ProposeCheckpoint(ctx context.Context, term uint64, id, seconds int64) {
	l := c.lessor.Lookup(lease.LeaseID(id))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leads() // the member may not have noticed its election yet
	c.term = term
	c.propose(ctx, []update{{l, cmp.Or(c.countdowns[l], &countdown{}), seconds}})
}

// Renew renews a lease without the delay of a connection.
func (c *Checkpointer) Renew(ctx context.Context, id int64) error {
	_, err := c.server.LeaseRenew(ctx, lease.LeaseID(id))
	return err
}

// RenewalsFor returns new Renewals, which have made no poll yet, for a *cluster.Member that leads.
func RenewalsFor(member any) *Renewals {
	n := (*node.Node)(reflect.ValueOf(member).Elem().FieldByName("node").UnsafePointer())
	return NewRenewals(n, n.Server.Cfg.ElectionTimeout(), nil)
}

// Waiting returns how many slots for renewals in the background are taken.
func (r *Renewals) Waiting() int { return len(r.waiting) }

// AwaitConfirmation waits until a *cluster.Member is confirmed as the leader, which is the first step of a renewal.
func AwaitConfirmation(ctx context.Context, member any) error {
	return RenewalsFor(member).confirmer.await(ctx, time.Now())
}

// BlockApply stops the member's apply loop at its next write, until unblock is called.
func (c *Checkpointer) BlockApply() (unblock func()) {
	tx := c.server.Backend().BatchTx()
	tx.LockOutsideApply()
	return sync.OnceFunc(tx.Unlock)
}

// IsIdle reports whether the member has applied all entries, including the cluster's version, whose write locks the member list.
func (c *Checkpointer) IsIdle() bool {
	return c.server.ClusterVersion() != nil && c.server.AppliedIndex() >= c.server.CommittedIndex()
}

// Commits returns how often the member has committed its database.
func (c *Checkpointer) Commits() int64 {
	return c.server.Backend().(interface{ Commits() int64 }).Commits()
}

// LoseCheckpoint acts as if the member had proposed a checkpoint, Raft had dropped it, and the wait had timed out.
func (c *Checkpointer) LoseCheckpoint(ctx context.Context, id, seconds int64) {
	lost := &proposal{id: c.server.NextRequestID()}
	ctx, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	_ = c.await(ctx, lost)

	l := c.lessor.Lookup(lease.LeaseID(id))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.countdowns[l].stored = seconds
	c.countdowns[l].last = lost
}

// Countdowns returns for how many leases the member writes checkpoints.
func (c *Checkpointer) Countdowns() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.countdowns)
}

// ListAsExpired puts a lease on a list of expired leases, which the member processes when revoke is called.
func (c *Checkpointer) ListAsExpired(id int64) (revoke func()) {
	r := &revoker{server: c.server, lessor: c.lessor, results: c.results, revoked: etcdinternals.ExpiredLeases()}
	l := c.lessor.Lookup(lease.LeaseID(id))
	return func() {
		if l != nil { // On a busy machine, a short lease may have been gone already.
			r.revokeAll([]*lease.Lease{l})
		}
	}
}
