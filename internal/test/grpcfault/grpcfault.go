// Package grpcfault injects faults into the transactions of a client. It does on demand what
// a bad network does by chance: it loses requests and responses, duplicates requests, and delivers
// them after their sender has given up. Faults apply both to unary calls and to requests on a
// stream.
package grpcfault

import (
	"context"
	"path"
	"slices"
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

	"github.com/fencelock/fencelock/internal/test/require"
)

// All is the count for a rule that applies to every matching transaction until [Injector.Clear].
const All = -1

// landTimeout limits a late delivery. It allows for an election on an overloaded machine.
const landTimeout = 30 * time.Second

// Injector intercepts the requests on a client's connection. The zero Injector passes everything
// through. It is safe for concurrent use.
type Injector struct {
	mu     sync.Mutex
	rules  []*Rule
	denied []string
}

// Rule applies a fault to some transactions.
type Rule struct {
	injector *Injector
	match    Match
	fault    Fault
	count    int
	taken    []*pb.TxnRequest // guarded by injector.mu
}

// Match selects transactions.
type Match func(*pb.TxnRequest) bool

// Fault decides what happens to a request, and returns the error that its sender gets. It may return nil
// only if [Request.Send] has returned nil. If the sender hedges, the fault runs several times at once.
type Fault func(Request) error

// Request is a transaction on its way to a member.
type Request struct {
	N    int // the request's position among the rule's matches, starting at 1
	Txn  *pb.TxnRequest
	Ctx  context.Context // the sender's context
	Send func() error    // delivers the request, and keeps the answer for the sender
}

// DialOptions returns the options that make a client's requests pass through the injector.
func (in *Injector) DialOptions() []grpc.DialOption { return Intercept(in.intercept) }

// Client returns an etcd client whose requests pass through the injector. The client is closed when the test ends.
func (in *Injector) Client(t testing.TB, cfg clientv3.Config) *clientv3.Client {
	t.Helper()
	cfg.Logger = zap.NewNop()
	cfg.DialOptions = slices.Concat(cfg.DialOptions, in.DialOptions())

	etcd, err := clientv3.New(cfg)
	if err != nil {
		t.Fatalf("new etcd client: %v", err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	return etcd
}

// AwaitStream calls read, which must send a transaction through the injector, until a transaction is
// sent on a stream. A client's first transactions are unary calls, because its stream is still opening.
func (in *Injector) AwaitStream(t testing.TB, read func() error) {
	t.Helper()
	var open atomic.Bool
	rule := in.Set(All, Any, func(r Request) error {
		open.Store(Streamed(r.Ctx))
		return r.Send()
	})

	require.Eventually(t, time.Minute, time.Millisecond, "a transaction goes on the stream", func() bool {
		return read() == nil && open.Load()
	})

	in.mu.Lock()
	defer in.mu.Unlock()
	in.rules = slices.DeleteFunc(in.rules, func(other *Rule) bool { return other == rule })
}

// Set adds a rule for the next count transactions that match. If several rules match, the latest applies.
func (in *Injector) Set(count int, match Match, fault Fault) *Rule {
	in.mu.Lock()
	defer in.mu.Unlock()
	rule := &Rule{injector: in, match: match, fault: fault, count: count}
	in.rules = append(in.rules, rule)
	return rule
}

// Clear removes all rules.
func (in *Injector) Clear() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.rules = nil
}

// Deny refuses all further calls of a unary method, such as "LeaseRevoke", as if the user lacked the permission.
func (in *Injector) Deny(method string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.denied = append(in.denied, method)
}

// Allow undoes [Injector.Deny].
func (in *Injector) Allow(method string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.denied = slices.DeleteFunc(in.denied, func(denied string) bool { return denied == method })
}

func (in *Injector) intercept(ctx context.Context, method string, req, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	request := Request{Ctx: ctx, Send: func() error { return invoke(ctx, method, req, reply, conn, opts...) }}
	if txn, ok := req.(*pb.TxnRequest); ok {
		request.Txn = proto.Clone(txn).(*pb.TxnRequest)
	}

	fault, n := in.choose(path.Base(method), request.Txn)
	request.N = n
	return fault(request)
}

// choose returns the fault for a call, and its number within the rule. txn is nil for other methods.
func (in *Injector) choose(method string, txn *pb.TxnRequest) (fault Fault, n int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if slices.Contains(in.denied, method) {
		return Refuse(rpctypes.ErrGRPCPermissionDenied), 0
	}

	for _, rule := range slices.Backward(in.rules) {
		if txn != nil && len(rule.taken) != rule.count && rule.match(txn) {
			rule.taken = append(rule.taken, txn)
			return rule.fault, len(rule.taken)
		}
	}
	return Pass, 0
}

// Taken returns the transactions that the rule has taken so far, in order.
func (r *Rule) Taken() []*pb.TxnRequest {
	r.injector.mu.Lock()
	defer r.injector.mu.Unlock()
	return slices.Clone(r.taken)
}

// Land delivers transactions that were held back, or duplicates of ones that were already
// delivered. It reports whether any of them succeeded.
func Land(t testing.TB, etcd *clientv3.Client, txns ...*pb.TxnRequest) (applied bool) {
	t.Helper()
	if len(txns) == 0 {
		t.Error("there is no request to land")
	}

	ctx, cancel := context.WithTimeout(context.Background(), landTimeout)
	defer cancel()
	for _, txn := range txns {
		resp, err := pb.NewKVClient(etcd.ActiveConnection()).Txn(ctx, txn)
		if err != nil {
			t.Errorf("land a late request: %v", err)
		}
		applied = applied || resp.GetSucceeded()
	}
	return applied
}

// Any matches all transactions.
func Any(*pb.TxnRequest) bool { return true }

// Writes matches transactions that put or delete a key if their compares hold.
func Writes(txn *pb.TxnRequest) bool {
	return hasOp(txn, func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil || op.GetRequestDeleteRange() != nil })
}

// Puts matches transactions that put a key if their compares hold.
func Puts(key string) Match {
	return func(txn *pb.TxnRequest) bool {
		return hasOp(txn, func(op *pb.RequestOp) bool { return string(op.GetRequestPut().GetKey()) == key })
	}
}

// hasOp reports whether the Then branch of a transaction, or of a nested one, has a matching operation.
func hasOp(txn *pb.TxnRequest, match func(*pb.RequestOp) bool) bool {
	return slices.ContainsFunc(txn.GetSuccess(), func(op *pb.RequestOp) bool { return match(op) || hasOp(op.GetRequestTxn(), match) })
}

var errBroken = status.Error(codes.Unavailable, "error reading from server: EOF")

// Pass delivers the request unchanged. Use it for a rule that only records requests.
func Pass(r Request) error { return r.Send() }

// Drop breaks the connection before the request is delivered.
func Drop(Request) error { return errBroken }

// LoseAnswer delivers the request, and then breaks the connection.
func LoseAnswer(r Request) error {
	_ = r.Send()
	return errBroken
}

// Disconnect delivers the request, and then ends its whole stream, if it is on one.
func Disconnect(r Request) error {
	_ = r.Send()
	BreakStream(r.Ctx)
	return errBroken
}

// Hang holds the request back until its sender gives up.
func Hang(r Request) error {
	<-r.Ctx.Done()
	return status.FromContextError(r.Ctx.Err()).Err()
}

// Duplicate delivers the request twice. The sender gets the second answer.
func Duplicate(r Request) error {
	if err := r.Send(); err != nil {
		return err
	}
	return r.Send()
}

// Refuse answers with an error, and delivers nothing.
func Refuse(err error) Fault {
	return func(Request) error { return err }
}

// Before calls f with the first request, and then delivers it. Later requests wait until f has returned.
func Before(f func(Request)) Fault {
	var once sync.Once
	return func(r Request) error {
		once.Do(func() { f(r) })
		return r.Send()
	}
}
