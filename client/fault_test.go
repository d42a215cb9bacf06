package client_test

import (
	"bytes"
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

// faults is part of a client's connection and mistreats selected transactions. It does
// reliably what a bad network does by chance.
type faults struct {
	requests atomic.Int64 // except streams, and the check of a session's claims every second
	noRevoke atomic.Bool  // requests to revoke a lease are refused

	mu    sync.Mutex
	traps []*trap
}

// trap waits for transactions of one kind.
type trap struct {
	kind  func(*pb.TxnRequest) bool
	treat func(send func() error, ctx context.Context) error
	left  int                 // how many transactions it takes; negative: all
	Taken chan *pb.TxnRequest // what it has taken
	Done  chan struct{}       // receives a value for each sender that has got its answer
}

// client returns an etcd client whose transactions pass through f.
func (f *faults) client(t testing.TB, cluster *clustertest.Cluster) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   cluster.Endpoints(),
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(f.intercept)},
	})
	if err != nil {
		t.Fatalf("new etcd client: %v", err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	return etcd
}

func (f *faults) intercept(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	send := func() error { return invoke(ctx, method, req, reply, cc, opts...) }
	if _, look := req.(*pb.LeaseTimeToLiveRequest); !look {
		f.requests.Add(1)
	}
	if _, revoke := req.(*pb.LeaseRevokeRequest); revoke && f.noRevoke.Load() {
		return rpctypes.ErrGRPCPermissionDenied
	}
	txn, ok := req.(*pb.TxnRequest)
	if !ok {
		return send()
	}
	trap := f.matching(txn)
	if trap == nil {
		return send()
	}
	trap.Taken <- proto.Clone(txn).(*pb.TxnRequest)
	defer func() { trap.Done <- struct{}{} }()
	return trap.treat(send, ctx)
}

func (f *faults) matching(txn *pb.TxnRequest) *trap {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, trap := range f.traps {
		if trap.left != 0 && trap.kind(txn) {
			trap.left--
			return trap
		}
	}
	return nil
}

// set arms a trap for n transactions, or for all until disarm is called if n is negative.
func (f *faults) set(n int, kind func(*pb.TxnRequest) bool, treat func(send func() error, ctx context.Context) error) *trap {
	f.mu.Lock()
	defer f.mu.Unlock()
	trap := &trap{kind: kind, treat: treat, left: n, Taken: make(chan *pb.TxnRequest, 1000), Done: make(chan struct{}, 1000)}
	f.traps = append(f.traps, trap)
	return trap
}

func (f *faults) disarm() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.traps = nil
}

// swallow does not send the request, and its sender waits until it gives up. The request
// is still in flight, and arrives when the test sends it.
func swallow(_ func() error, ctx context.Context) error {
	<-ctx.Done()
	return status.FromContextError(ctx.Err()).Err()
}

// loseReply sends the request, and then breaks the connection.
func loseReply(send func() error, _ context.Context) error {
	_ = send()
	return status.Error(codes.Unavailable, "error reading from server: EOF")
}

// pass only records the request.
func pass(send func() error, _ context.Context) error { return send() }

func anyTxn(*pb.TxnRequest) bool { return true }

// claimPut matches transactions that put a claim on a lock.
func claimPut(lock string) func(*pb.TxnRequest) bool {
	return func(txn *pb.TxnRequest) bool { return putKey(txn, lock) != "" }
}

// putKey returns the key of the claim that a transaction puts, or "".
func putKey(txn *pb.TxnRequest, lock string) (key string) {
	for op := range does(txn) {
		if put := op.GetRequestPut(); put != nil && bytes.HasPrefix(put.Key, []byte(queuePrefix(lock))) {
			return string(put.Key)
		}
	}
	return ""
}

// does yields the operations of a transaction whose compares hold, including those of
// transactions inside it.
func does(txn *pb.TxnRequest) iter.Seq[*pb.RequestOp] {
	return func(yield func(*pb.RequestOp) bool) {
		for _, op := range txn.Success {
			if inner := op.GetRequestTxn(); inner != nil {
				for op := range does(inner) {
					if !yield(op) {
						return
					}
				}
			} else if !yield(op) {
				return
			}
		}
	}
}

// claimDelete matches transactions that delete a claim on a lock.
func claimDelete(lock string) func(*pb.TxnRequest) bool {
	return func(txn *pb.TxnRequest) bool {
		for op := range does(txn) {
			if del := op.GetRequestDeleteRange(); del != nil && bytes.HasPrefix(del.Key, []byte(queuePrefix(lock))) {
				return true
			}
		}
		return false
	}
}

// land sends a request that was swallowed, or repeats one that has passed. It returns
// whether the request's compares held.
func land(t testing.TB, etcd *clientv3.Client, txn *pb.TxnRequest) bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	resp, err := pb.NewKVClient(etcd.ActiveConnection()).Txn(ctx, txn)
	if err != nil {
		t.Fatalf("land a late request: %v", err)
	}
	return resp.Succeeded
}

// loseUnsent does not send the request, and breaks the connection at once.
func loseUnsent(func() error, context.Context) error {
	return status.Error(codes.Unavailable, "error reading from server: EOF")
}

// writesRecord matches transactions that put a record of a lock.
func writesRecord(lock string) func(*pb.TxnRequest) bool {
	return func(txn *pb.TxnRequest) bool {
		for op := range does(txn) {
			if put := op.GetRequestPut(); put != nil && bytes.HasPrefix(put.Key, []byte("fencelock/kv/"+lock+"/@/")) {
				return true
			}
		}
		return false
	}
}
