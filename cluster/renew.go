package cluster

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// A renewal does not go through Raft: whoever believes that it leads answers by itself. A leader that
// wakes from a pause in a minority believes that for up to two election timeouts, and would renew leases
// that its successor is about to end.
//
// So a member passes a renewal on only if a linearizable read has confirmed its view of the leader. Any
// later leader takes office after that read began, and gives each lease its TTL plus an election timeout.
// The read may therefore be up to an election timeout older than the renewal. Half of that is used, which
// leaves room for clocks that differ, and costs two reads a second however many leases there are.

// confirmation is the beginning of the last linearizable read that has succeeded.
type confirmation struct {
	mu    sync.Mutex
	began time.Time
}

func (c *confirmation) after(t time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.began.After(t)
}

func (c *confirmation) record(began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if began.After(c.began) {
		c.began = began
	}
}

// confirmRenewals is an interceptor that makes each renewal wait for confirmLeader.
func (m *Member) confirmRenewals(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
		ss = renewalStream{ss, m}
	}
	return next(srv, ss)
}

type renewalStream struct {
	grpc.ServerStream
	member *Member
}

func (s renewalStream) RecvMsg(msg any) error {
	if err := s.ServerStream.RecvMsg(msg); err != nil {
		return err
	}
	return s.member.confirmLeader(s.Context())
}

// confirmLeader returns when the member's view of the leader is recent enough for a renewal that
// has just arrived.
func (m *Member) confirmLeader(ctx context.Context) error {
	if m.onlyVoter.Load() { // nobody can succeed it, and a read would wait for a defragmentation
		return nil
	}
	oldest := time.Now().Add(-m.cfg.Election / 2)
	for !m.confirmed.after(oldest) {
		began := time.Now()
		if m.Ready(ctx) == nil {
			m.confirmed.record(began)
			break
		}
		if !sleep(ctx, readRetry) || m.isStopping() {
			return rpctypes.ErrGRPCNoLeader
		}
	}
	return nil
}
