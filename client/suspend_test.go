package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

// jumpyClock is the real clock, plus the time for which the machine was suspended.
type jumpyClock struct {
	lease.Clock
	ahead atomic.Int64
}

func (c *jumpyClock) Now() time.Duration { return c.Clock.Now() + time.Duration(c.ahead.Load()) }

// The machine is suspended for three TTLs. Whichever method is called first after that
// answers from the clock, without waiting for a timer or a reply.
func TestFirstQuestionAfterASuspendIsAnsweredLost(t *testing.T) {
	cluster := clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
	ctx := t.Context()
	for what, ask := range map[string]func(*Session, *Lock) error{
		"Lock.Err":    func(_ *Session, l *Lock) error { return l.Err() },
		"Session.Err": func(s *Session, _ *Lock) error { return s.Err() },
		"Unlock":      func(_ *Session, l *Lock) error { return l.Unlock(ctx) },
		"KV.Get":      func(_ *Session, l *Lock) error { _, err := l.KV().Get(ctx, "x"); return err },
		"KV.Put":      func(_ *Session, l *Lock) error { _, err := l.KV().Put(ctx, "x", nil); return err },
		"Lock":        func(s *Session, _ *Lock) error { _, err := s.Lock(ctx, "other"); return err },
		"TryLock":     func(s *Session, _ *Lock) error { _, err := s.TryLock(ctx, "other"); return err },
		"Deadline": func(_ *Session, l *Lock) error {
			if left := time.Until(l.Deadline()); left > 0 {
				return fmt.Errorf("%v left", left)
			}
			return l.Err()
		},
	} {
		t.Run(what, func(t *testing.T) {
			c, err := New(Config{Endpoints: cluster.Endpoints()})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			jumpy := &jumpyClock{Clock: c.clock}
			c.clock = jumpy
			s, err := c.NewSession(ctx, time.Minute)
			if err != nil {
				t.Fatal(err)
			}
			l, err := s.Lock(ctx, what)
			if err != nil {
				t.Fatal(err)
			}
			jumpy.ahead.Add(int64(3 * time.Minute))
			if err := ask(s, l); !errors.Is(err, ErrLost) {
				t.Errorf("%s after the suspend: got %v, want ErrLost", what, err)
			}
			if err := context.Cause(l.Context()); !errors.Is(err, ErrLost) {
				t.Errorf("cause of the lock's context after %s: got %v, want ErrLost", what, err)
			}
		})
	}
}

// The machine is suspended while the answer that grants the lock is in flight. The
// caller gets no lock, because its deadline has already passed.
func TestGrantAfterTheDeadlineIsLost(t *testing.T) {
	cluster := clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
	jumpy := &jumpyClock{Clock: lease.NewClock()}
	var tired atomic.Bool
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			err := invoke(ctx, method, req, reply, cc, opts...)
			if _, txn := req.(*pb.TxnRequest); txn && tired.Swap(false) {
				jumpy.ahead.Add(int64(time.Hour))
			}
			return err
		})}})
	if err != nil {
		t.Fatal(err)
	}
	defer etcd.Close()
	c, err := New(Config{Etcd: etcd})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.clock = jumpy
	s, err := c.NewSession(t.Context(), time.Minute)
	if err == nil {
		_, err = s.Lock(t.Context(), "first")
	}
	if err != nil {
		t.Fatal(err)
	}
	tired.Store(true)
	if l, err := s.Lock(t.Context(), "orders"); !errors.Is(err, ErrLost) {
		t.Errorf("got %+v, %v, want ErrLost", l, err)
	}
}

// The default session is replaced at once: the next Lock opens a new one.
func TestLockAfterASuspendTakesAFreshSession(t *testing.T) {
	cluster := clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
	c, err := New(Config{Endpoints: cluster.Endpoints()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	jumpy := &jumpyClock{Clock: c.clock}
	c.clock = jumpy
	old, err := c.Lock(t.Context(), "orders")
	if err != nil {
		t.Fatal(err)
	}
	jumpy.ahead.Add(int64(time.Hour))
	l, err := c.Lock(t.Context(), "other")
	if err != nil {
		t.Fatalf("Lock after the suspend: got %v, want a lock of a fresh session", err)
	}
	if err := l.Err(); err != nil || l.session == old.session {
		t.Errorf("the new lock: %v, of the old session: %t; want it held, by a fresh one", err, l.session == old.session)
	}
	if !errors.Is(old.Err(), ErrLost) {
		t.Errorf("the old lock: got %v, want ErrLost", old.Err())
	}
}

// The clock advances with real time.
func TestClockRunsWithTime(t *testing.T) {
	c := lease.NewClock()
	began, first := time.Now(), c.Now()
	timer := time.NewTimer(50 * time.Millisecond)
	<-timer.C
	got, want := c.Now()-first, time.Since(began)
	if got < 50*time.Millisecond || got > want+50*time.Millisecond {
		t.Errorf("the clock ran for %v, want about %v", got, want)
	}
}
