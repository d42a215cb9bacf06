package journal_test

import (
	"context"
	"errors"
	"sync"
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
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

var space, _ = keys.NewSpace("")

// session is a lease with a journal. The test can lose, delay and repeat the journal's
// transactions.
type session struct {
	*journal.Journal
	t       testing.TB
	etcd    *clientv3.Client // for the test, without interference
	wire    *clientv3.Client // for the journal
	members *outcome.Members
	lease   clientv3.LeaseID
	end     context.CancelFunc // ends the session, like its local deadline
	over    chan error         // the reason from the journal when it finds that the session is over

	mu     sync.Mutex
	n      int
	meddle func(request) error
}

// request is a transaction of the journal on its way to a member.
type request struct {
	n    int // counts from 1 since the call to meddleWith
	txn  *pb.TxnRequest
	ctx  context.Context
	send func() error
}

// lose never delivers the request.
func (r request) lose() error {
	<-r.ctx.Done()
	return status.FromContextError(r.ctx.Err()).Err()
}

// unanswered delivers the request, but loses its answer.
func (r request) unanswered() error {
	_ = r.send()
	return status.Error(codes.Unavailable, "error reading from server: EOF")
}

func newSession(t testing.TB, cluster *clustertest.Cluster) *session {
	t.Helper()
	s := &session{t: t, etcd: cluster.Client(t), members: outcome.NewMembers(0), over: make(chan error, 100)}
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   cluster.Endpoints(),
		Logger:      zap.NewNop(),
		DialOptions: append(s.members.Options(), grpc.WithChainUnaryInterceptor(s.intercept)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	s.wire = etcd
	s.begin()
	return s
}

// putSeal requests the lease and puts the seal.
func (s *session) begin() {
	s.t.Helper()
	lease, err := outcome.Ask(bounded(s.t), s.members, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) { return s.wire.Grant(ctx, 600) })
	if err != nil {
		s.t.Fatal(err)
	}
	ctx, end := context.WithCancel(context.Background())
	s.lease, s.end = lease.ID, end
	s.Journal = journal.New(ctx, s.wire, s.members, space, lease.ID, func(why error) { s.over <- why; end() })
	s.t.Cleanup(func() {
		end()
		s.Flush()
	})
	if _, err := s.Begin(bounded(s.t), "lock/"+s.t.Name()); err != nil {
		s.t.Fatal(err)
	}
}

func (s *session) intercept(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	send := func() error { return invoke(ctx, method, req, reply, cc, opts...) }
	txn, ok := req.(*pb.TxnRequest)
	s.mu.Lock()
	s.n++
	n, meddle := s.n, s.meddle
	s.mu.Unlock()
	if !ok || meddle == nil {
		return send()
	}
	return meddle(request{n: n, txn: proto.Clone(txn).(*pb.TxnRequest), ctx: ctx, send: send})
}

// meddleWith makes every transaction pass through f from now on. nil ends this.
func (s *session) meddleWith(f func(request) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.n, s.meddle = 0, f
}

// land delivers a copy of a request, and returns whether its compares held.
func (s *session) land(txn *pb.TxnRequest) bool {
	s.t.Helper()
	resp, err := pb.NewKVClient(s.etcd.ActiveConnection()).Txn(bounded(s.t), txn)
	if err != nil {
		s.t.Fatalf("land a copy of a request: %v", err)
	}
	return resp.Succeeded
}

// revoke ends the lease, as if it had expired. If an answer is lost, etcd's client asks
// again, and the lease is gone.
func (s *session) revoke() {
	s.t.Helper()
	if _, err := s.etcd.Revoke(bounded(s.t), s.lease); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		s.t.Fatal(err)
	}
}

// version returns how often a key was written since it was created.
func (s *session) version(key string) int64 {
	s.t.Helper()
	resp, err := s.etcd.Get(bounded(s.t), key)
	if err != nil {
		s.t.Fatal(err)
	}
	if len(resp.Kvs) == 0 {
		return 0
	}
	return resp.Kvs[0].Version
}

// put returns a write of one key, on a lock of the same name.
func put(key string) *journal.Write {
	return &journal.Write{Locks: []string{key}, Then: []clientv3.Op{clientv3.OpPut(key, "x")}}
}

func await(t testing.TB, w *journal.Write) {
	t.Helper()
	select {
	case <-w.Done():
	case <-bounded(t).Done():
		t.Fatal("a write is never decided")
	}
}

// want checks the result of a write, and that the store agrees.
func (s *session) want(w *journal.Write, applied bool, err error) {
	s.t.Helper()
	await(s.t, w)
	if w.Applied != applied || (err == nil) != (w.Err == nil) || err != nil && !errors.Is(w.Err, err) {
		s.t.Errorf("%s: told applied = %t, %v; want %t, %v", w.Locks, w.Applied, w.Err, applied, err)
	}
	key, times := string(w.Then[0].KeyBytes()), map[bool]int64{true: 1}[applied]
	if got := s.version(key); got != times {
		s.t.Errorf("%s was written %d times, want %d", key, got, times)
	}
}

func bounded(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}
