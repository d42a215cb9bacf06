package cluster

import (
	"context"
	"sync"
	"time"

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
