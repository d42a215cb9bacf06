package cluster

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
)

// Occupy simulates a client's request that lasts until leave is called.
func (m *Member) Occupy(ctx context.Context) (leave func(), err error) {
	if _, _, err := m.gate.enter(ctx); err != nil {
		return nil, err
	}
	return m.gate.leave, nil
}

// BlockApply stops the apply loop at its next write, until unblock is called.
func (m *Member) BlockApply() (unblock func()) {
	tx := m.etcd.Server.Backend().BatchTx()
	tx.LockOutsideApply()
	return sync.OnceFunc(tx.Unlock)
}

// BackdateStall makes the current stall look an hour old, until the next probe.
func (m *Member) BackdateStall() {
	if s := m.stalled.Load(); s != nil {
		m.stalled.CompareAndSwap(s, &stall{why: s.why, since: s.since.Add(-time.Hour)})
	}
}

// EtcdLog returns the logger that etcd writes to.
func (m *Member) EtcdLog() *zap.Logger { return m.etcd.Server.Logger() }

// PrepareRemoval does what the sweep does with a key, except that the caller commits it.
func (m *Member) PrepareRemoval(ctx context.Context, key string) (commit func() error, err error) {
	removal, err := m.removalOf(ctx, &mvccpb.KeyValue{Key: []byte(key)})
	if removal == nil {
		return nil, fmt.Errorf("%s is no garbage (error: %w)", key, err)
	}
	return func() error {
		_, err := m.etcd.Server.Txn(ctx, removal)
		return err
	}, nil
}

// AppliedIndex returns the index of the last Raft entry that the member has applied.
func (m *Member) AppliedIndex() uint64 { return m.etcd.Server.AppliedIndex() }

// Checkpoints returns the checkpoints in the member's database, in seconds by lease.
func (m *Member) Checkpoints() map[int64]int64 {
	tx := m.etcd.Server.Backend().ConcurrentReadTx()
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

// ProposeCheckpoint proposes a checkpoint as if the member had computed it in term. It does not
// wait for the result.
func (m *Member) ProposeCheckpoint(ctx context.Context, term uint64, id, seconds int64) {
	c := m.checkpoints
	l := c.lessor.Lookup(lease.LeaseID(id))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.term = term
	c.propose(ctx, []update{{l, cmp.Or(c.countdowns[l], &countdown{}), seconds}})
}

// Renew renews a lease without the delay of a connection.
func (m *Member) Renew(ctx context.Context, id int64) error {
	_, err := m.etcd.Server.LeaseRenew(ctx, lease.LeaseID(id))
	return err
}
