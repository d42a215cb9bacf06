package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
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
