package remote_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// meter counts the transactions of a client that may write, each of which is a commit, and the bytes of all answers.
type meter struct{ commits, bytes atomic.Int64 }

func (m *meter) dialOptions() []grpc.DialOption {
	return grpcfault.Intercept(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, reply, conn, opts...)
		if txn, ok := req.(*pb.TxnRequest); ok {
			m.bytes.Add(int64(proto.Size(reply.(proto.Message))))
			if grpcfault.Writes(txn) {
				m.commits.Add(1)
			}
		}
		return err
	})
}

// addHolders puts n claims into a queue, which belong to nobody.
func addHolders(t *testing.T, c *core.Core, name string, mode keys.Mode, n int, value keys.ClaimValue) {
	t.Helper()
	etcd, q := c.Conn.Etcd, c.Queue(name, mode)
	lease := require.Must(etcd.Grant(t.Context(), 600))(t).ID
	for i := range n {
		require.Must(etcd.Put(t.Context(), keys.ClaimIn(q.Prefix(), int64(lease), i), q.Encode(value), clientv3.WithLease(lease)))(t)
	}
}

// However a permit or a shared lock is taken, it costs no more bytes beside many holders than beside a few, and two commits.
func TestCostBesideManyHolders(t *testing.T) {
	t.Parallel()
	const permits = 1000
	cluster := startMember(t)
	var m meter
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: m.dialOptions(), RequestTimeout: require.Timeout})
	ctx, engine := t.Context(), core.Of(c)
	session, _, err := remote.OpenSession(ctx, engine, "", "", time.Minute)
	require.NoError(t, err)

	var number int64
	ways := map[string]func(req remote.Request){
		"Go": func(req remote.Request) {
			opts := client.Options{Try: req.Wait == 0}
			if req.Mode == keys.Shared {
				require.NoError(t, require.Must(c.AcquireShared(ctx, req.Name, opts))(t).Unlock(ctx))
			} else {
				require.NoError(t, require.Must(c.Semaphore(req.Name, permits).Acquire(ctx, opts))(t).Unlock(ctx))
			}
		},
		"a remote session": func(req remote.Request) {
			number++
			req.Session, req.Number = session, number
			require.Must(remote.Acquire(ctx, engine, req))(t)
			require.NoError(t, remote.Cancel(ctx, engine, req))
		},
		"a hold": func(req remote.Request) {
			req.TTL = time.Minute
			held := require.Must(remote.Acquire(ctx, engine, req))(t)
			require.NoError(t, remote.Check(ctx, engine, held.ID))
			require.NoError(t, remote.Release(ctx, engine, held.ID))
		},
	}

	for mode, limit := range map[keys.Mode]int{keys.Shared: 0, keys.Permit: permits} {
		for name, holders := range map[string]int{"some": 10, "many": 100} {
			ways["Go"](remote.Request{Name: name, Mode: mode}) // stores the limit
			addHolders(t, engine, name, mode, holders, keys.ClaimValue{})
		}

		for way, use := range ways {
			for _, wait := range []time.Duration{0, time.Minute} {
				cost := func(name string) (commits, bytes int64) {
					commits, bytes = m.commits.Load(), m.bytes.Load()
					use(remote.Request{Name: name, Mode: mode, Permits: limit, Wait: wait})
					return m.commits.Load() - commits, m.bytes.Load() - bytes
				}
				what := fmt.Sprintf("%s through %s, waiting for %v", mode, way, wait)
				_, some := cost("some")
				commits, many := cost("many")
				if many > some+some/5 {
					t.Errorf("%s: got %d bytes beside 100 holders, want about the %d beside 10", what, many, some)
				}
				if mode == keys.Permit && commits != 2 {
					t.Errorf("%s: got %d commits, want 2", what, commits)
				}
			}
		}
	}
}

// Members count the check for readers like several reads of the queue. If that is too much, a reader reads the queue once.
func TestReaderBesideLargeClaims(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "a")
	large := keys.ClaimValue{Claimant: keys.Claimant{Owner: strings.Repeat("x", 1<<20)}}
	addHolders(t, core.Of(c), "orders", keys.Shared, 23, large)
	require.Must(c.AcquireShared(t.Context(), "orders", client.Options{}))(t)

	try := remote.Request{Name: "orders", Mode: keys.Shared, TTL: time.Minute}
	held := require.Must(remote.Acquire(t.Context(), core.Of(c), try))(t)
	require.NoError(t, remote.Check(t.Context(), core.Of(c), held.ID))
}

// The brief reads admit nobody who has to wait: neither one caller too many for a large semaphore, nor a reader behind a writer.
func TestCrowdAdmitsNoWaiter(t *testing.T) {
	t.Parallel()
	const permits = 20
	ctx, engine := t.Context(), core.Of(newClient(t, startMember(t), "a"))
	session, _, err := remote.OpenSession(ctx, engine, "", "", time.Minute)
	require.NoError(t, err)

	semaphore := engine.Queue("jobs", keys.Permit)
	semaphore.Permits = permits
	require.NoError(t, semaphore.AgreeOnPermits(ctx, engine.Conn))
	addHolders(t, engine, "jobs", keys.Permit, permits, keys.ClaimValue{})
	addHolders(t, engine, "orders", keys.Exclusive, 1, keys.ClaimValue{})

	for i, req := range []remote.Request{{Name: "jobs", Mode: keys.Permit, Permits: permits}, {Name: "orders", Mode: keys.Shared}} {
		req.Wait = time.Millisecond
		hold := req
		hold.TTL = time.Minute
		_, err := remote.Acquire(ctx, engine, hold)
		wantError(t, "a hold of "+req.Name, err, fencing.ErrLocked)

		req.Session, req.Number = session, int64(i+1)
		_, err = remote.Acquire(ctx, engine, req)
		wantError(t, "a session's request for "+req.Name, err, fencing.ErrLocked)

		// The session's claim keeps its place in the queue.
		q := engine.Queue(req.Name, req.Mode)
		waiter := require.Must(engine.Conn.Etcd.Get(ctx, q.Prefix(), clientv3.WithLastCreate()...))(t).Kvs[0]
		id := remote.ID{Sequencer: fencing.Sequencer{Lock: req.Name, Token: fencing.Token(waiter.CreateRevision)}, Mode: req.Mode}
		wantError(t, "the check of a waiter for "+req.Name, remote.Check(ctx, engine, id), fencing.ErrNotHeld)
	}
}
