package remote_test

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
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// shedLeases refuses leases of more than a minute for as long as refuse returns true, as a member does while it is overloaded.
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
func TestRenewKeepsItsTTLUnderOverload(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newFaultyClient(t, new(grpcfault.Injector), cluster, shedLeases(func() bool { return true }))
	held := require.Must(remote.Acquire(t.Context(), core.Of(c), remote.Request{Name: "orders", TTL: time.Minute}))(t)

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	var f grpcfault.Injector
	late := f.Set(grpcfault.All, attaches, func(grpcfault.Request) error {
		giveUp()
		return context.Canceled
	})
	_, err := remote.Renew(ctx, core.Of(newFaultyClient(t, &f, cluster)), held.ID, 30*time.Second)
	wantError(t, "the renewal that gave up", err, client.ErrUncertain)

	got, err := remote.Renew(t.Context(), core.Of(c), held.ID, 2*time.Hour)
	wantError(t, "the renewal", err, client.ErrUnavailable)
	if got != held || !strings.Contains(fmt.Sprint(err), "renewed for 1m0s") {
		t.Errorf("got %v for %v, and %v, want both to name the TTL of 1m0s", got, got.TTL, err)
	}

	grpcfault.Land(t, cluster.Client(t), late.Taken()...)
	wantTTL(t, c, held.ID, time.Minute)
}

// A renewal that was refused under overload shuts out the earlier numbers, and can be retried with its own.
func TestNumberOutlastsOverload(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	overloaded := core.Of(newFaultyClient(t, new(grpcfault.Injector), cluster, shedLeases(func() bool { return true })))
	c := core.Of(newClient(t, cluster, "holder"))
	held := require.Must(remote.Acquire(bounded(t), c, remote.Request{Name: "orders", TTL: time.Minute}))(t)

	second := remote.RenewRequest{TTL: time.Hour, Number: 2, Relayed: true}
	_, err := remote.RenewInOrder(bounded(t), overloaded, held.ID, second)
	wantError(t, "the second renewal", err, client.ErrUnavailable)

	_, err = remote.RenewInOrder(bounded(t), c, held.ID, remote.RenewRequest{TTL: 5 * time.Second, Number: 1, Relayed: true})
	wantError(t, "the first renewal, arriving late", err, remote.ErrSuperseded)

	if got, err := remote.RenewInOrder(bounded(t), c, held.ID, second); err != nil || got.TTL != time.Hour {
		t.Errorf("the retry: got %v, %v; want 1h", got.TTL, err)
	}
}

// One attempt is refused under overload, while its duplicate is applied by another member.
func TestRenewalIsNotSupersededByItsDuplicate(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := core.Of(newClient(t, cluster, "holder"))
	held := require.Must(remote.Acquire(bounded(t), c, remote.Request{Name: "orders", TTL: time.Minute}))(t)

	renewal := remote.RenewRequest{TTL: time.Hour, Number: 2, Relayed: true}
	overloaded := core.Of(newFaultyClient(t, new(grpcfault.Injector), cluster, shedLeases(func() bool {
		if _, err := remote.RenewInOrder(bounded(t), c, held.ID, renewal); err != nil {
			t.Errorf("the duplicate: %v", err)
		}
		return true
	})))

	if got, err := remote.RenewInOrder(bounded(t), overloaded, held.ID, renewal); err != nil || got.TTL != time.Hour {
		t.Errorf("got %v, %v; want 1h", got.TTL, err)
	}
}

// A hold that has been granted keeps the lock while it waits for its full TTL. If its caller gives up first, no claim is left.
func TestAcquireWaitsForItsTTLUnderOverload(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	req := remote.Request{Name: "orders", TTL: 2 * time.Hour, Wait: time.Hour}

	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	c := newFaultyClient(t, new(grpcfault.Injector), cluster, shedLeases(func() bool {
		giveUp()
		return true
	}))
	wantError(t, "the request that gave up", require.ErrOf(remote.Acquire(ctx, core.Of(c), req)), context.Canceled)
	awaitQueue(t, cluster.Client(t), "orders", 0)

	// The overload lasts until the claim has been renewed three more times.
	var grants, reads, readsAtFirstGrant atomic.Int64
	var counted grpcfault.Injector
	counted.Set(grpcfault.All, grpcfault.Any, func(r grpcfault.Request) error {
		defer reads.Add(1)
		return r.Send()
	})
	c = newFaultyClient(t, &counted, cluster, shedLeases(func() bool {
		if grants.Add(1) == 1 {
			readsAtFirstGrant.Store(reads.Load())
		}
		return reads.Load() < readsAtFirstGrant.Load()+3 // each renewal reads the claim
	}))

	held, err := remote.Acquire(bounded(t), core.Of(c), req)
	require.NoError(t, err)
	if held.TTL != req.TTL {
		t.Errorf("got the TTL %v, want %v", held.TTL, req.TTL)
	}
	wantTTL(t, c, held.ID, req.TTL)
}

// The client has one write slot left. No request keeps it when it fails, or while it waits.
func TestRequestReturnsItsWriteSlot(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	var faults grpcfault.Injector
	etcd := cluster.Client(t)
	cfg := client.Config{Endpoints: cluster.Endpoints(), DialOptions: faults.DialOptions(), RequestTimeout: require.Timeout}
	c := core.Of(connect(t, cfg))
	releaseOne := require.Must(c.Conn.AcquireWrite(bounded(t), conn.Sheddable))(t)
	for more := true; more; {
		_, more = c.Conn.TryAcquireWrite(conn.Sheddable)
	}
	releaseOne()
	awaitSlot := func(when string) {
		release, err := c.Conn.AcquireWrite(bounded(t), conn.Sheddable)
		if err != nil {
			t.Fatalf("%s: got %v, want a free slot", when, err)
		}
		release()
	}

	req := remote.Request{Name: "orders", TTL: time.Minute}
	faults.Deny("LeaseGrant")
	wantError(t, "a refusal", require.ErrOf(remote.Acquire(bounded(t), c, req)), rpctypes.ErrPermissionDenied)
	awaitSlot("after a refusal")
	faults.Allow("LeaseGrant")

	held := require.Must(remote.Acquire(bounded(t), c, req))(t)
	wantError(t, "a try", require.ErrOf(remote.Acquire(bounded(t), c, req)), client.ErrLocked)
	awaitSlot("after a grant and a try")

	req.Wait = time.Hour
	waiter := startCall(func() (remote.Hold, error) { return remote.Acquire(t.Context(), c, req) })
	awaitQueue(t, etcd, "orders", 2)
	awaitSlot("during a wait")
	require.NoError(t, remote.Release(bounded(t), c, held.ID))
	awaitResult(t, waiter)
}
