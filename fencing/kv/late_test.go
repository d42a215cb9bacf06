package kv_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// A service writes. Others write more often than the writer's key can name, and the history
// is compacted. The service can still write.
func TestServiceWritesAfterACompaction(t *testing.T) {
	s := newStore(t, 1)
	a := s.hold()
	service, other := a.bare(), a.bare()
	mustPut(t, service, "k", "1")
	for range 17 {
		mustPut(t, other, "other", "x")
	}
	if _, err := s.etcd.Compact(t.Context(), s.revision()); err != nil {
		t.Fatal(err)
	}
	if _, err := service.Put(t.Context(), "k", []byte("2")); err != nil && !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("the first write after that: %v", err)
	}
	mustPut(t, service, "k", "3")
}

// A write that is bound to an old revision learns that others have written, even if the
// history is gone.
func TestBoundWriteAfterACompaction(t *testing.T) {
	s := newStore(t, 1)
	a := s.hold()
	for range 2 {
		mustPut(t, a.bare(), "k", "1")
	}
	if _, err := s.etcd.Compact(t.Context(), s.revision()); err != nil {
		t.Fatal(err)
	}
	handle := a.bare()
	handle.IfFenceRevision(0)
	if _, err := handle.Put(t.Context(), "k", nil); !errors.Is(err, kv.ErrMoved) {
		t.Errorf("got %v, want ErrMoved", err)
	}
}

// A write is refused because its claim still waits. A copy of it arrives when the claim
// holds, and does nothing.
func TestRefusedWriteOfAWaiterCannotLandLate(t *testing.T) {
	s, w := newStore(t, 1), &wire{}
	a, b := s.hold(), s.hold()
	handle := handles()["bare"](b, w.connect(t, s.cluster.Endpoints()))
	_, _ = handle.Get(t.Context(), "k") // the handle has looked for its claim
	w.hold(1)
	if _, err := handle.Put(t.Context(), "k", []byte("refused")); !errors.Is(err, fencing.ErrNotHeld) {
		t.Fatalf("got %v, want ErrNotHeld", err)
	}
	a.end()
	mustGet(t, handle, "k")
	w.mu.Lock()
	held := len(w.held)
	w.mu.Unlock()
	for range held {
		w.land(t)
	}
	if got := s.value("k"); got != "" {
		t.Errorf("k is %q, but its write was refused", got)
	}
}

// moves delays the second and later requests that only put the fence until slow is closed,
// and the first one until the second has been sent.
type moves struct {
	mu         sync.Mutex
	n          int
	both, slow chan struct{}
	lose       bool                        // the user's writes get no answer
	lost       func(context.Context) error // sends the last of these
	sent       chan struct{}               // receives a value for each
}

func (m *moves) intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	txn, ok := req.(*pb.TxnRequest)
	if !ok || len(txn.Success) == 0 || txn.Success[0].GetRequestPut() == nil { // a read
		return invoke(ctx, method, req, reply, conn, opts...)
	}
	m.mu.Lock()
	if len(txn.Success) > 1 { // a write of the user
		lose := m.lose
		if lose {
			m.lost = func(ctx context.Context) error { return invoke(ctx, method, req, &pb.TxnResponse{}, conn, opts...) }
		}
		m.mu.Unlock()
		if lose {
			m.sent <- struct{}{}
			<-ctx.Done()
			return status.FromContextError(ctx.Err()).Err()
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	}
	m.n++
	n := m.n
	m.mu.Unlock()
	if n == 2 {
		close(m.both)
	}
	<-m.both
	if n >= 2 {
		<-m.slow
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

// Two reads make sure that an unanswered write cannot be applied. One of them gets its
// answer late, after another write without an answer, which the handle must not forget.
func TestLateAnswerHidesNoLaterWrite(t *testing.T) {
	s, m := newStore(t, 1), &moves{both: make(chan struct{}), slow: make(chan struct{}), sent: make(chan struct{}, 100)}
	etcd, err := clientv3.New(clientv3.Config{Endpoints: s.cluster.Endpoints(), Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(m.intercept)}})
	if err != nil {
		t.Fatal(err)
	}
	defer etcd.Close()
	handle, err := kv.New(etcd, s.hold().sequencer(), kv.Config{})
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, handle, "k", "old")
	m.mu.Lock() // a slow machine sends copies of the put, which may still be in flight
	m.lose = true
	m.mu.Unlock()
	putInVain := func() {
		ctx, cancel := context.WithCancel(t.Context())
		go func() { <-m.sent; cancel() }()
		if _, err := handle.Put(ctx, "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("got %v, want ErrUncertain", err)
		}
	}
	putInVain()
	read := make(chan struct{}, 2)
	for range 2 {
		go func() {
			defer func() { read <- struct{}{} }()
			mustGet(t, handle, "k")
		}()
	}
	<-read
	putInVain()
	close(m.slow)
	<-read
	seen := string(mustGet(t, handle, "k").Value)
	m.mu.Lock()
	lost := m.lost
	m.mu.Unlock()
	if err := lost(t.Context()); err != nil {
		t.Fatal(err)
	}
	if now := s.value("k"); now != seen {
		t.Errorf("a read returned %q, and then the earlier write was applied: %q", seen, now)
	}
}
