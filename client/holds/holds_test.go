package holds_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/holds"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func newHolds(t *testing.T, etcd *clientv3.Client) *holds.Holds {
	t.Helper()
	h, err := holds.New(etcd, "")
	require.NoError(t, err)
	t.Cleanup(h.Close)
	return h
}

// wantTTL checks that a hold exists, and the TTL of its lease.
func wantTTL(t *testing.T, h *holds.Holds, ref holds.Ref, want time.Duration) {
	t.Helper()
	if got, err := h.Renew(t.Context(), ref, 0); err != nil || got.TTL != want {
		t.Errorf("the hold has TTL %v, error %v, want %v", got.TTL, err, want)
	}
}

// attaches reports whether a transaction puts a key under a lease.
func attaches(txn *pb.TxnRequest) bool {
	for _, op := range txn.GetSuccess() {
		if op.GetRequestPut().GetLease() != 0 || attaches(op.GetRequestTxn()) {
			return true
		}
	}
	return false
}

// A renewal gives up while its move is on the way. The move may land, and must leave the
// hold intact, but not after a later renewal has promised another TTL.
func TestMoveLandsLate(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	h := newHolds(t, etcd)
	for name, c := range map[string]struct{ later, want time.Duration }{
		"no-renewal": {-1, time.Minute},
		"as-before":  {0, time.Hour},
		"same-ttl":   {time.Hour, time.Hour},
		"other-ttl":  {2 * time.Hour, 2 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			held, err := h.Acquire(t.Context(), holds.Request{Lock: name, TTL: time.Hour})
			require.NoError(t, err)
			ctx, giveUp := context.WithCancel(t.Context())
			var move atomic.Pointer[pb.TxnRequest]
			delay := func(
				ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
			) error {
				if txn, ok := req.(*pb.TxnRequest); ok && attaches(txn) {
					move.Store(txn)
					giveUp()
					return context.Canceled
				}
				return send(ctx, method, req, reply, cc, opts...)
			}
			options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(delay)}
			slow, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(), DialOptions: options})
			require.NoError(t, err)
			defer slow.Close()
			first := newHolds(t, slow)
			if _, err := first.Renew(ctx, held.Ref, time.Minute); !errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("the renewal that gave up: got %v, want ErrUncertain", err)
			}
			first.Close()

			if c.later >= 0 {
				_, err := h.Renew(t.Context(), held.Ref, c.later)
				require.NoError(t, err)
			}
			_, err = pb.NewKVClient(etcd.ActiveConnection()).Txn(t.Context(), move.Load())
			require.NoError(t, err)
			wantTTL(t, h, held.Ref, c.want)
		})
	}
}

// Renewals with different TTLs at the same time all succeed, and none revokes the lease that
// another has moved the claim to.
func TestConcurrentRenewals(t *testing.T) {
	h := newHolds(t, clustertest.Start(t, 1).Client(t))
	held, err := h.Acquire(t.Context(), holds.Request{Lock: "a", TTL: time.Minute})
	require.NoError(t, err)
	var renewals sync.WaitGroup
	for _, ttl := range []time.Duration{0, time.Hour, time.Hour, 2 * time.Hour} {
		renewals.Go(func() {
			for range 5 {
				if got, err := h.Renew(t.Context(), held.Ref, ttl); err != nil || ttl != 0 && got.TTL != ttl {
					t.Errorf("renew for %v: got %v, error %v", ttl, got.TTL, err)
				}
			}
		})
	}
	renewals.Wait()
	h.Close()
	require.NoError(t, h.Release(t.Context(), held.Ref))
}

// A move and a release revoke the lease that the claim has left, and with it the seal.
func TestHoldLeavesNoKeys(t *testing.T) {
	etcd := clustertest.Start(t, 1).Client(t)
	h := newHolds(t, etcd)
	held, err := h.Acquire(t.Context(), holds.Request{Lock: "a", TTL: time.Hour})
	require.NoError(t, err)
	require.NoError(t, h.Release(t.Context(), held.Ref))
	h.Close()
	left, err := etcd.Get(t.Context(), keys.DefaultNamespace, clientv3.WithPrefix())
	if err != nil || len(left.Kvs) != 0 {
		t.Errorf("got %v, error %v, want no keys", left, err)
	}
}

// Somebody puts what looks like a hold under a session's lease. Ending it leaves the session
// alone, whether that holds a lock or not.
func TestForgedHoldKeepsSession(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, err := client.New(client.Config{Endpoints: cluster.Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	session, err := c.NewSession(t.Context(), time.Minute)
	require.NoError(t, err)
	etcd, lease := c.Etcd(), clientv3.LeaseID(session.Lease())
	h := newHolds(t, etcd)
	space, err := keys.NewSpace("")
	require.NoError(t, err)

	endForged := func(when string) {
		for _, renew := range []bool{false, true} {
			value := keys.ClaimValue{Kind: keys.KindHold, Seal: keys.SealAt("forged", false)}
			put, err := etcd.Put(t.Context(), space.Claim("forged", 1, 0), value.Encode(), clientv3.WithLease(lease))
			require.NoError(t, err)
			ref := holds.Ref{Sequencer: fencing.Sequencer{Lock: "forged", Token: fencing.Token(put.Header.Revision)}}
			if renew {
				_, err := h.Renew(t.Context(), ref, time.Hour)
				require.NoError(t, err)
			}
			require.NoError(t, h.Release(t.Context(), ref))
			h.Close()
			if state, err := etcd.TimeToLive(t.Context(), lease); err != nil || state.TTL < 0 {
				t.Fatalf("%s, renewed %t: the session's lease is gone (error %v)", when, renew, err)
			}
		}
	}
	endForged("without a lock")
	_, err = session.Lock(t.Context(), "a")
	require.NoError(t, err)
	_, err = etcd.Put(t.Context(), space.Seal(keys.SealAt("forged", false), session.Lease()), "", clientv3.WithLease(lease))
	require.NoError(t, err)
	endForged("with a lock and a forged seal")
}

// The limit of an unused semaphore is removed just before a claim is put. The claim does not
// end up in a semaphore without a limit.
func TestLimitIsRemovedBeforeTheClaim(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	var once sync.Once
	remove := func(ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if txn, ok := req.(*pb.TxnRequest); ok && attaches(txn) {
			once.Do(func() {
				if _, err := etcd.Delete(t.Context(), space.Limit("a"), clientv3.WithPrefix()); err != nil {
					t.Error(err)
				}
			})
		}
		return send(ctx, method, req, reply, cc, opts...)
	}
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(remove)}
	late, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(), DialOptions: options})
	require.NoError(t, err)
	t.Cleanup(func() { _ = late.Close() })
	_, err = newHolds(t, late).Acquire(t.Context(), holds.Request{Lock: "a", Kind: claims.Permit, Limit: 2, TTL: time.Minute})
	require.NoError(t, err)
	if limit, err := etcd.Get(t.Context(), space.Limit("a")); err != nil || len(limit.Kvs) != 1 {
		t.Errorf("got %v, error %v, want the limit of the semaphore that is held", limit, err)
	}
}

// The answer to one of the writes of Acquire is lost, and the link may stay down. The error
// says what is left.
func TestAcquireLosesAnAnswer(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	h := newHolds(t, cluster.Client(t))
	const week = 7 * 24 * time.Hour
	for name, c := range map[string]struct {
		write     int32 // 1 puts the claim, and 2 moves it to its TTL
		id        string
		staysDown bool
		want      error
		left      time.Duration // the TTL of the hold that is left
	}{
		"put":           {write: 1, id: "x", staysDown: true, want: fencing.ErrUncertain, left: time.Minute},
		"move":          {write: 2, staysDown: true, want: fencing.ErrUncertain, left: week},
		"move-with-id":  {write: 2, id: "x", want: fencing.ErrUncertain, left: week},
		"move-released": {write: 2, want: fencing.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			var writes sync.Map // hedged copies count once
			var count atomic.Int32
			cut := func(
				call context.Context, method string, req, reply any, cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
			) error {
				if ctx.Err() != nil && c.staysDown {
					return context.Canceled
				}
				txn, ok := req.(*pb.TxnRequest)
				if !ok || !attaches(txn) || ctx.Err() != nil {
					return send(call, method, req, reply, cc, opts...)
				}
				if _, seen := writes.LoadOrStore(txn.String(), true); !seen {
					count.Add(1)
				}
				err := send(call, method, req, reply, cc, opts...)
				if err != nil || count.Load() != c.write {
					return err
				}
				giveUp()
				return context.Canceled
			}
			options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(cut)}
			flaky, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(), DialOptions: options})
			require.NoError(t, err)
			t.Cleanup(func() { _ = flaky.Close() })
			_, failure := newHolds(t, flaky).Acquire(ctx, holds.Request{Lock: name, ID: c.id, TTL: week})
			if !errors.Is(failure, c.want) {
				t.Fatalf("got %v, want %v", failure, c.want)
			}

			_, err = h.Acquire(t.Context(), holds.Request{Lock: name, TTL: time.Minute})
			if c.left == 0 {
				require.NoError(t, err)
				return
			}
			var locked *holds.LockedError
			if !errors.As(err, &locked) {
				t.Fatalf("another caller: got %v, want the lock to be taken", err)
			}
			ref := holds.Ref{Sequencer: fencing.Sequencer{Lock: name, Token: locked.Holder.Token}}
			wantTTL(t, h, ref, c.left)
			if want := "fencelock release " + ref.String(); c.left == week && !strings.Contains(failure.Error(), want) {
				t.Errorf("got %q, want the advice %q", failure, want)
			}
		})
	}
}
