package remote_test

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// startMember starts a single member with a short election timeout, which grants TTLs of 1 s.
func startMember(t *testing.T) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
}

// connect returns a client that is closed at the end of the test. It does not hedge, so that tests can count its requests.
func connect(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	core.Of(c).Conn.SetHedging(false)
	return c
}

// newClient returns a client with this owner, and a request timeout that allows for a busy machine.
func newClient(t *testing.T, cluster *clustertest.Cluster, owner string) *client.Client {
	t.Helper()
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), Owner: owner, RequestTimeout: require.Timeout})
}

// newFaultyClient returns a client whose requests pass through faults.
func newFaultyClient(t *testing.T, faults *grpcfault.Injector, cluster *clustertest.Cluster, options ...grpc.DialOption) *client.Client {
	t.Helper()
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: append(options, faults.DialOptions()...)})
}

// within returns a context that ends after d.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// bounded returns a context for calls that must not hang.
func bounded(t *testing.T) context.Context { return within(t, require.Timeout) }

// wantError checks that an error matches the wanted one.
func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got error %v, want one that is %v", what, got, want)
	}
}

// wantLocked checks that err names the holder of the lock.
func wantLocked(t *testing.T, what string, err error, owner string, token fencing.Token) {
	t.Helper()
	var locked *client.LockedError
	if !errors.As(err, &locked) || locked.Holder.Owner != owner || locked.Holder.Token != token {
		t.Errorf("%s: got error %v, want a *LockedError that names %s and %v", what, err, owner, token)
	}
}

// result is the result of a call that acquires something.
type result[T any] struct {
	value T
	err   error
}

// startCall runs a call in a goroutine, and returns the channel on which its result arrives.
func startCall[T any](call func() (T, error)) <-chan result[T] {
	ended := make(chan result[T], 1)
	go func() {
		value, err := call()
		ended <- result[T]{value, err}
	}()
	return ended
}

// awaitResult waits for a call that must succeed.
func awaitResult[T any](t *testing.T, from <-chan result[T]) T {
	t.Helper()
	select {
	case got := <-from:
		require.NoError(t, got.err)
		return got.value
	case <-time.After(require.Timeout):
		t.Fatalf("no answer within %v", require.Timeout)
		panic("unreachable")
	}
}

// queueOf returns the claims of a lock, the oldest first.
func queueOf(t *testing.T, etcd *clientv3.Client, name string) []*mvccpb.KeyValue {
	t.Helper()
	oldestFirst := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)
	return require.Must(etcd.Get(bounded(t), "fencelock/lock/"+name+"/@/", clientv3.WithPrefix(), oldestFirst))(t).Kvs
}

// awaitQueue waits until a lock has n claims.
func awaitQueue(t *testing.T, etcd *clientv3.Client, name string, n int) {
	t.Helper()
	require.Eventually(t, require.Timeout, 5*time.Millisecond, "the queue has the claims expected", func() bool {
		return len(queueOf(t, etcd, name)) == n
	})
}

// wantTTL checks that a hold exists, and the TTL of its lease.
func wantTTL(t *testing.T, c *client.Client, id remote.ID, want time.Duration) {
	t.Helper()
	if got, err := remote.Renew(t.Context(), core.Of(c), id, 0); err != nil || got.TTL != want {
		t.Errorf("the hold has TTL %v, error %v, want %v", got.TTL, err, want)
	}
}

// attaches reports whether a transaction puts a key under a lease.
func attaches(txn *pb.TxnRequest) bool {
	for _, op := range append(txn.GetSuccess(), txn.GetFailure()...) {
		if op.GetRequestPut().GetLease() != 0 || attaches(op.GetRequestTxn()) {
			return true
		}
	}
	return false
}
