package kv_test

import (
	"context"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// wire connects an etcd client to its members. It can hold requests back and deliver them
// after their caller has given up. A stalled link or a slow follower does the same, but
// not at a moment that the test chooses.
type wire struct {
	mu       sync.Mutex
	holding  int                                              // how many of the next transactions to hold back
	loseAll  bool                                             // answer no request
	whenHeld func()                                           // called once, when a request is held back
	held     []func(context.Context) (*pb.TxnResponse, error) // held back, the oldest first
	seen     int                                              // transactions that have passed, without copies
	last     *pb.TxnRequest                                   // the latest of them
	meeting  func()                                           // called once, before transaction number meetAt is sent
	meetAt   int
}

// connect returns an etcd client whose requests pass through the wire.
func (w *wire) connect(t *testing.T, endpoints []string) *clientv3.Client {
	t.Helper()
	return w.connectAs(t, endpoints, "")
}

// connectAs logs in as a user whose password is its name.
func (w *wire) connectAs(t *testing.T, endpoints []string, user string) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		Username:    user,
		Password:    user,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(w.intercept)},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { etcd.Close() })
	return etcd
}

func (w *wire) intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	txn, isTxn := req.(*pb.TxnRequest)
	w.mu.Lock()
	hold := isTxn && w.holding > 0
	lost := w.loseAll
	if hold {
		w.holding--
		w.held = append(w.held, func(ctx context.Context) (*pb.TxnResponse, error) {
			late := &pb.TxnResponse{}
			return late, invoke(ctx, method, txn, late, conn, opts...)
		})
	} else if isTxn && !lost && !proto.Equal(txn, w.last) {
		w.seen, w.last = w.seen+1, txn
	}
	var notify func()
	if isTxn && w.seen == w.meetAt {
		notify, w.meeting = w.meeting, nil
	}
	if hold {
		notify, w.whenHeld = w.whenHeld, nil
	}
	if notify != nil {
		notify() // copies of the request, which a slow machine sends, wait for it
	}
	w.mu.Unlock()
	if hold || lost {
		return status.Error(codes.Unavailable, "the test lost this request")
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

// hold makes the next n transactions time out without being sent.
func (w *wire) hold(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.holding = n
}

// onHeld calls f when the next request is held back, and then closes the channel.
func (w *wire) onHeld(f func()) <-chan struct{} {
	called := make(chan struct{})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.whenHeld = func() {
		f()
		close(called)
	}
	return called
}

// meet calls f before the n-th transaction from now on is sent. The returned function
// reports whether f was called, and otherwise makes sure that it never is.
func (w *wire) meet(n int, f func()) (met func() bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.meetAt, w.meeting = w.seen+n, f
	return func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		met := w.meeting == nil
		w.meeting = nil
		return met
	}
}

// lose makes every request time out until it is called with false.
func (w *wire) lose(all bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loseAll = all
}

// land sends the oldest request that was held back, and reports whether its compares
// held.
func (w *wire) land(t *testing.T) (applied bool) {
	t.Helper()
	w.mu.Lock()
	if len(w.held) == 0 {
		w.mu.Unlock()
		t.Fatal("no request was held back")
	}
	next := w.held[0]
	w.held = w.held[1:]
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	resp, err := next(ctx)
	if err != nil {
		t.Fatalf("the late request: %v", err)
	}
	return resp.Succeeded
}
