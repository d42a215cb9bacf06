package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// faulty is a session whose transactions pass through a fault injector.
type faulty struct {
	*client.Session
	client    *client.Client
	faults    grpcfault.Injector
	etcd      *clientv3.Client // without faults, to inspect the store
	endpoints []string         // for other clients, without faults
}

// newFaulty starts a member, and returns a faulty session with the given request timeout.
func newFaulty(t *testing.T, timeout time.Duration) *faulty {
	t.Helper()
	cluster := startMember(t)
	f := &faulty{etcd: cluster.Client(t), endpoints: cluster.Endpoints()}
	f.client = newClientWith(t, client.Config{
		Endpoints: f.endpoints, DialOptions: f.faults.DialOptions(), Owner: "faulty", RequestTimeout: timeout,
	})
	f.Session = newSession(t, f.client, time.Minute)
	f.awaitStream(t)
	return f
}

// newHedging is like newFaulty, but the session sends a duplicate of a request that hangs.
func newHedging(t *testing.T, timeout time.Duration) *faulty {
	t.Helper()
	f := newFaulty(t, timeout)
	hedging(f.client)
	return f
}

// awaitStream waits until the client sends the first attempt of each request on its stream.
func (f *faulty) awaitStream(t *testing.T) {
	t.Helper()
	f.faults.AwaitStream(t, func() error { return core.Of(f.client).Conn.CheckRead(t.Context()) })
}

func (f *faulty) key(lock string, n int) string {
	return fmt.Sprintf("%s%x-%d", queuePrefix(lock), f.Lease(), n)
}

// awaitOnlyClaim waits until the queue contains only the lock's claim.
func (f *faulty) awaitOnlyClaim(t *testing.T, l *client.Lock) {
	t.Helper()
	eventually(t, fmt.Sprintf("the claim of token %v is the only one", l.Token()), func() bool {
		claims := queueOf(t, f.etcd, l.Name())
		return len(claims) == 1 && claims[0].CreateRevision == int64(l.Token())
	})
}

// dialThrough returns a client whose transactions pass through an injector.
func dialThrough(t testing.TB, in *grpcfault.Injector, cluster *clustertest.Cluster) *client.Client {
	t.Helper()
	return dial(t, cluster.Endpoints(), in.DialOptions()...)
}

// dial is [newClientWith] for a client that has only endpoints and dial options.
func dial(t testing.TB, endpoints []string, options ...grpc.DialOption) *client.Client {
	t.Helper()
	return newClientWith(t, client.Config{Endpoints: endpoints, DialOptions: options})
}

// awaitIntercept waits until a rule has taken a transaction, and returns the first.
func awaitIntercept(t testing.TB, rule *grpcfault.Rule) *pb.TxnRequest {
	t.Helper()
	eventually(t, "the rule takes a transaction", func() bool { return len(rule.Taken()) > 0 })
	return rule.Taken()[0]
}

// notifying wraps a fault. The returned channel receives a value each time the fault has handled a request.
func notifying(fault grpcfault.Fault) (grpcfault.Fault, <-chan struct{}) {
	done := make(chan struct{}, 100)
	return func(r grpcfault.Request) error {
		defer func() { done <- struct{}{} }()
		return fault(r)
	}, done
}

// firstKey searches the success branch of a transaction for a key with the given prefix, and returns the first match or "".
// The function key selects the operations to search; see keyOfPut and keyOfDelete.
func firstKey(txn *pb.TxnRequest, prefix string, key func(*pb.RequestOp) []byte) string {
	for _, op := range txn.GetSuccess() {
		if found := string(key(op)); strings.HasPrefix(found, prefix) {
			return found
		}
		if found := firstKey(op.GetRequestTxn(), prefix, key); found != "" {
			return found
		}
	}
	return ""
}

func keyOfPut(op *pb.RequestOp) []byte    { return op.GetRequestPut().GetKey() }
func keyOfDelete(op *pb.RequestOp) []byte { return op.GetRequestDeleteRange().GetKey() }

// putsUnder matches transactions that put a key with a prefix.
func putsUnder(prefix string) grpcfault.Match {
	return func(txn *pb.TxnRequest) bool { return firstKey(txn, prefix, keyOfPut) != "" }
}

// deletesUnder matches transactions that delete a key with a prefix.
func deletesUnder(prefix string) grpcfault.Match {
	return func(txn *pb.TxnRequest) bool { return firstKey(txn, prefix, keyOfDelete) != "" }
}

func claimPut(lock string) grpcfault.Match     { return putsUnder(queuePrefix(lock)) }
func claimDelete(lock string) grpcfault.Match  { return deletesUnder(queuePrefix(lock)) }
func writesRecord(lock string) grpcfault.Match { return putsUnder("fencelock/kv/" + lock + "/@/") }

// queueRead matches the transactions with which a waiter reads its queue. A new shared claim compares the others' values,
// but does not know yet whether it has to wait.
func queueRead(txn *pb.TxnRequest) bool {
	return len(txn.Compare) > 0 && txn.Compare[0].Target != pb.Compare_VALUE && !grpcfault.Writes(txn)
}

// claimCheck matches the transactions with which a client reads its claims once it has held them for a quarter of a second.
func claimCheck(txn *pb.TxnRequest) bool {
	if len(txn.Compare) > 0 || len(txn.Success) == 0 {
		return false
	}
	read := txn.Success[0].GetRequestRange()
	return read.GetKeysOnly() && len(read.RangeEnd) == 0 && strings.HasPrefix(string(read.Key), "fencelock/lock/")
}

// onCall calls f with each unary request and each request on the stream, before its sender gets the answer.
func onCall(f func(request any)) []grpc.DialOption {
	return grpcfault.Intercept(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		defer f(req)
		return invoke(ctx, method, req, reply, conn, opts...)
	})
}

// watchHooks observe the watches of a client, and may change their messages. Any of the hooks may be nil.
type watchHooks struct {
	stream   func(context.Context) // a stream of watches is opened
	request  func(*pb.WatchCreateRequest)
	response func(*pb.WatchResponse)
}

func (h watchHooks) option() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		if h.stream != nil && method == "/etcdserverpb.Watch/Watch" {
			h.stream(ctx)
		}
		stream, err := open(ctx, desc, conn, method, opts...)
		return hookedStream{stream, h}, err
	})
}

type hookedStream struct {
	grpc.ClientStream
	hooks watchHooks
}

func (s hookedStream) SendMsg(m any) error {
	if req, ok := m.(*pb.WatchRequest); ok && req.GetCreateRequest() != nil && s.hooks.request != nil {
		s.hooks.request(req.GetCreateRequest())
	}
	return s.ClientStream.SendMsg(m)
}

func (s hookedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if resp, ok := m.(*pb.WatchResponse); ok && err == nil && s.hooks.response != nil {
		s.hooks.response(resp)
	}
	return err
}
