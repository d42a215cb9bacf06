package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// shed refuses the transactions that only put claims, as a member does while it is behind.
func shed(f *faulty) *grpcfault.Rule {
	const locks = "fencelock/lock/new/"
	onlyClaims := func(txn *pb.TxnRequest) bool {
		return strings.Contains(firstKey(txn, locks, keyOfPut), "/@/") && !deletesUnder("")(txn) && !putsUnder("fencelock/kv/")(txn)
	}
	return f.faults.Set(grpcfault.All, onlyClaims, grpcfault.Refuse(rpctypes.ErrGRPCRequestTooManyRequests))
}

// Holders write and release while new claims are refused: in their own session, and in more
// sessions than their client lets write at a time. The callers of Lock get their locks afterwards.
func TestHoldersDoNotWaitForRefusedClaims(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, limit)
	held := hold(t, f, "held")
	sessions := []*client.Session{f.Session}
	for range 150 {
		s := session(t, f.client, time.Minute)
		unlock(t, hold(t, s, "first"))
		sessions = append(sessions, s)
	}
	rule := shed(f)
	var waiting []<-chan result[*client.Lock]
	for i, s := range sessions {
		waiting = append(waiting, goLock(t.Context(), s, fmt.Sprint("new/", i)))
		if i == 0 {
			intercepted(t, rule)
		}
	}
	eventually(t, limit, "many claims are refused", func() bool { return len(rule.Taken()) > 2*len(sessions) })

	if _, err := held.KV().Put(bounded(t), "key", nil); err != nil {
		t.Errorf("put: %v", err)
	}
	unlock(t, held)
	f.faults.Clear()
	for _, got := range waiting {
		granted(t, got)
	}
}

func TestTryLockSaysThatTheMembersAreOverloaded(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, 3*time.Second)
	unlock(t, hold(t, f, "first"))
	rule := shed(f)
	_, err := f.TryLock(t.Context(), "new/1")
	mustBe(t, "TryLock", err, client.ErrUnavailable)
	if len(rule.Taken()) > 0 && !strings.Contains(err.Error(), "overloaded") {
		t.Errorf("got %v, want it to say that the members are overloaded", err)
	}

	// The journal gives up the claim, and no duplicate can put it after that.
	unlock(t, hold(t, f, "second"))
	if grpcfault.Land(t, f.etcd, rule.Taken()...) {
		t.Error("a refused claim was put by a late duplicate")
	}
}

// shedLeases refuses leases of more than a minute for as long as refuse returns true, as a member does while it is behind.
func shedLeases(refuse func() bool) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if grant, ok := req.(*pb.LeaseGrantRequest); ok && grant.TTL > 60 && refuse() {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	})
}

// The renewal does not wait for the overload to pass, since the hold could end meanwhile. It reports the TTL
// that the hold has, and no earlier change of the TTL can shorten that.
func TestRenewHoldKeepsItsTTLUnderOverload(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c := connect(t, client.Config{Etcd: dial(t, cluster.Endpoints(), shedLeases(func() bool { return true }))})
	held := must(remote.Acquire(t.Context(), core.Of(c), remote.Request{Name: "orders", TTL: time.Minute}))(t)

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	var f grpcfault.Injector
	late := f.Set(grpcfault.All, attaches, func(grpcfault.Request) error {
		giveUp()
		return context.Canceled
	})
	_, err := remote.Renew(ctx, core.Of(clientOf(t, through(t, &f, cluster))), held.ID, 30*time.Second)
	mustBe(t, "the renewal that gave up", err, client.ErrUncertain)

	got, err := remote.Renew(t.Context(), core.Of(c), held.ID, 2*time.Hour)
	mustBe(t, "RenewHold", err, client.ErrUnavailable)
	if got != held || !strings.Contains(fmt.Sprint(err), "renewed for 1m0s") {
		t.Errorf("got %v for %v, and %v, want both to name the TTL of 1m0s", got, got.TTL, err)
	}
	grpcfault.Land(t, cluster.Client(t), late.Taken()...)
	wantTTL(t, c, held.ID, time.Minute)
}

// A hold that has got the lock keeps it until it gets its whole TTL. If its caller gives up first, nothing is left.
func TestAcquireHoldWaitsForItsTTLUnderOverload(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	req := remote.Request{Name: "orders", TTL: 2 * time.Hour, Wait: time.Hour}

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	c := connect(t, client.Config{Etcd: dial(t, cluster.Endpoints(), shedLeases(func() bool {
		giveUp()
		return true
	}))})
	mustBe(t, "AcquireHold that gave up", second(remote.Acquire(ctx, core.Of(c), req)), context.Canceled)
	awaitQueue(t, cluster.Client(t), "orders", 0)

	// The overload lasts until the claim has been renewed three more times.
	var grants, reads, readsAtFirstGrant atomic.Int64
	countReads := onCall(func(request any) {
		if _, ok := request.(*pb.TxnRequest); ok {
			reads.Add(1)
		}
	})
	c = connect(t, client.Config{Etcd: dial(t, cluster.Endpoints(), countReads, shedLeases(func() bool {
		if grants.Add(1) == 1 {
			readsAtFirstGrant.Store(reads.Load())
		}
		return reads.Load() < readsAtFirstGrant.Load()+3 // each renewal reads the claim
	}))})
	held, err := remote.Acquire(bounded(t), core.Of(c), req)
	require.NoError(t, err)
	if held.TTL != req.TTL {
		t.Errorf("got the TTL %v, want %v", held.TTL, req.TTL)
	}
	wantTTL(t, c, held.ID, req.TTL)
}
