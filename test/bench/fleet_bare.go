package main

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/keys"
)

// bareFleet shows the most that a faster client could achieve. It sends fencelock's two transactions to the
// leader with etcd's client, and does nothing else: it cannot wait, retry, hedge, or notice a loss.
func bareFleet() fleetService {
	return fleetService{"bare transactions", startFencelock, func(endpoints []string, ttl time.Duration) fleetClient {
		c := dialLeader(endpoints)
		open := func(ctx context.Context) (session, error) {
			lease, err := c.Grant(ctx, int64(ttl.Seconds()))
			if err != nil {
				return session{}, err
			}
			s := &bareSession{etcd: c, lease: lease.ID, space: must(keys.NewSpace(""))}
			s.seal = s.space.Seal(bareSealAt, int64(lease.ID)) + "/0"
			_, err = c.KeepAlive(c.Ctx(), lease.ID)
			return session{s.lock, func() bool { return false }}, err
		}
		return fleetClient{open, func() { c.Close() }}
	}}
}

const bareSealAt = "lock/busy/0"

// dialLeader connects to the leader alone, with flow control as in fencelock's client.
func dialLeader(endpoints []string) *clientv3.Client {
	windows := []grpc.DialOption{grpc.WithStaticStreamWindowSize(4 << 20), grpc.WithStaticConnWindowSize(16 << 20)}
	for i := 0; ; i++ {
		endpoint := endpoints[i%len(endpoints)]
		c := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialOptions: windows, Logger: zap.NewNop()}))
		if status := must(c.Status(c.Ctx(), endpoint)); status.Leader == status.Header.MemberId {
			return c
		}
		c.Close()
	}
}

// bareSession holds one lock at a time.
type bareSession struct {
	etcd  *clientv3.Client
	lease clientv3.LeaseID
	space keys.Space

	seal, claim string
	revision    int64 // of the last write
}

func (s *bareSession) lock(ctx context.Context, name string) (heldLock, error) {
	s.claim = s.space.Claim(name, int64(s.lease), 0)
	value := keys.ClaimValue{Owner: "host:12345", Mode: keys.Exclusive, Since: time.Now(), Seal: bareSealAt}
	put := clientv3.OpPut(s.claim, value.Encode(), clientv3.WithLease(s.lease))
	return s, s.commit(ctx, 0, put, clientv3.OpGet(s.space.Queue(name), append(clientv3.WithLastCreate(), clientv3.WithKeysOnly())...))
}

func (s *bareSession) Unlock(ctx context.Context) error {
	return s.commit(ctx, s.revision, clientv3.OpDelete(s.claim))
}

// commit carries out operations and moves the seal, if the claim has this token.
func (s *bareSession) commit(ctx context.Context, token int64, ops ...clientv3.Op) error {
	resp, err := s.etcd.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(s.seal), "=", s.revision), clientv3.Compare(clientv3.CreateRevision(s.claim), "=", token)).
		Then(append(ops, clientv3.OpPut(s.seal, rand.Text(), clientv3.WithLease(s.lease)))...).
		Commit()
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		return errors.New("an earlier request has gone wrong")
	}
	s.revision = resp.Header.Revision
	return nil
}
