package sessiontxn_test

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

var space, _ = keys.NewSpace("")

// session is a lease with a committer. The test can lose, delay and repeat the committer's
// transactions.
type session struct {
	*sessiontxn.Committer
	t      testing.TB
	etcd   *clientv3.Client // for the test, without interference
	faults grpcfault.Injector
	conn   *conn.Conn // for the committer, through faults
	lease  clientv3.LeaseID
	end    context.CancelFunc // ends the session, like its local deadline
	over   chan error         // the reason from the committer when it finds that the session is over
}

// newSession grants a lease and puts the seal. The session hedges only if it has several endpoints.
func newSession(t testing.TB, cluster *clustertest.Cluster) *session {
	t.Helper()
	return newSessionWith(t, clientv3.Config{Endpoints: cluster.Endpoints()})
}

func newSessionWith(t testing.TB, cfg clientv3.Config) *session {
	t.Helper()
	s := &session{t: t, etcd: new(grpcfault.Injector).Client(t, cfg), over: make(chan error, 100)}
	var err error
	s.conn, err = conn.Dial(conn.Config{
		Endpoints:   cfg.Endpoints,
		Username:    cfg.Username,
		Password:    cfg.Password,
		DialOptions: s.faults.DialOptions(),
		Timeout:     time.Minute,
	})
	require.NoError(t, err)
	t.Cleanup(s.conn.Close)
	s.conn.SetHedging(len(cfg.Endpoints) > 1)
	s.awaitStream()

	grant := func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return s.conn.Etcd.Grant(ctx, 600)
	}
	lease, err := conn.Hedge(bounded(t), s.conn, conn.Policy{}, grant)
	require.NoError(t, err)

	ctx, end := context.WithCancel(context.Background())
	s.lease = lease.ID
	s.end = end
	s.Committer = sessiontxn.New(ctx, s.conn, space, lease.ID, func(why error) {
		s.over <- why
		end()
	})
	t.Cleanup(func() {
		end()
		s.Flush()
	})

	_, err = s.EnsureSeal(bounded(t), "lock/"+t.Name())
	require.NoError(t, err)
	return s
}

// awaitStream waits until the committer's first attempts go on a stream.
func (s *session) awaitStream() {
	s.t.Helper()
	s.faults.AwaitStream(s.t, func() error { return s.conn.CheckRead(context.Background()) })
}

// inject applies a fault to every transaction from now on.
func (s *session) inject(fault grpcfault.Fault) *grpcfault.Rule {
	return s.faults.Set(grpcfault.All, grpcfault.Any, fault)
}

// land delivers duplicates of requests, and reports whether the compares of any of them held.
func (s *session) land(txns ...*pb.TxnRequest) bool {
	s.t.Helper()
	return grpcfault.Land(s.t, s.etcd, txns...)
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
func put(key string) *sessiontxn.Write {
	return sessiontxn.NewWrite(sessiontxn.Request{Locks: []string{key}, Then: []clientv3.Op{clientv3.OpPut(key, "x")}})
}

func awaitWrite(t testing.TB, w *sessiontxn.Write) {
	t.Helper()
	select {
	case <-w.Done():
	case <-bounded(t).Done():
		t.Fatal("a write is never decided")
	}
}

// wantOutcome checks the result of a write, and that the store agrees.
func (s *session) wantOutcome(w *sessiontxn.Write, applied bool, err error) {
	s.t.Helper()
	awaitWrite(s.t, w)
	if w.Applied != applied || (err == nil) != (w.Err == nil) || (err != nil && !errors.Is(w.Err, err)) {
		s.t.Errorf("%s: told applied = %t, %v; want %t, %v", w.Locks, w.Applied, w.Err, applied, err)
	}

	key := string(w.Then[0].KeyBytes())
	var times int64
	if applied {
		times = 1
	}
	if got := s.version(key); got != times {
		s.t.Errorf("%s was written %d times, want %d", key, got, times)
	}
}

func bounded(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), require.Timeout)
	t.Cleanup(cancel)
	return ctx
}
