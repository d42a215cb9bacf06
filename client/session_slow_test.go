//go:build long

package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// After its connection has been cut, a holder renews its session before it watches its claim again.
func TestWatchWaitsForARenewalAfterAFailure(t *testing.T) {
	t.Parallel()
	proxy := netfault.New(t, startMember(t).Endpoint(0))
	var watches atomic.Int64
	hooks := watchHooks{request: func(*pb.WatchCreateRequest) { watches.Add(1) }}

	l := mustLock(t, dial(t, []string{proxy.Addr()}, hooks.option()), "idle")
	awaitRenewal(t, l)
	eventually(t, "the claim is watched", func() bool { return watches.Load() > 0 })

	deadline, before := l.Deadline(), watches.Load()
	proxy.Reset()
	watchedAgain := func() bool { return watches.Load() > before }
	require.Eventually(t, 2*require.Timeout, 5*time.Millisecond, "the claim is watched again", watchedAgain)
	if l.Deadline().Sub(deadline) < time.Second {
		t.Error("got a watch before the next renewal, want it afterwards")
	}
}

// No renewal is due, so the holder watches again only when it stops suspecting the members, after about 10 s.
func TestBreakAfterTheWatchingMemberHasStopped(t *testing.T) {
	t.Parallel()
	cluster := testbed.Start(t, 1)
	c, tr := withTraffic(t, cluster.Endpoints())
	l := mustLock(t, newSession(t, c, 10*time.Minute), "broken")
	tr.awaitWatches(t, 1)

	cluster.Stop(0)
	cluster.Restart(0)
	require.NoError(t, newClient(t, cluster, "operator").Break(bounded(t), client.Claim{Lock: l.Name(), Token: l.Token()}, ""))
	locktest.Await(t, l.Done(), "the end of the broken lock")
}

// A renewal that takes 2.5 s is duplicated once, not once a second.
func TestSlowRenewalGetsFewDuplicates(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	delay := func(ctx context.Context, method string) {
		if method == pb.Lease_LeaseKeepAlive_FullMethodName {
			attempts.Add(1)
			wait.Sleep(ctx, 2500*time.Millisecond)
		}
	}

	// The first attempt goes on the client's stream, and each duplicate opens a stream of its own.
	first := grpcfault.OnStream(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		delay(ctx, method)
		return invoke(ctx, method, req, reply, conn, opts...)
	})
	duplicates := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		delay(ctx, method)
		return open(ctx, desc, conn, method, opts...)
	}

	c := dial(t, startMember(t).Endpoints(), grpc.WithChainStreamInterceptor(first, duplicates))
	l := mustLock(t, c, "idle")
	hedging(c)

	awaitRenewal(t, l)
	if got := attempts.Load(); got < 1 || got > 2 {
		t.Errorf("got %d attempts, want 1 or 2", got)
	}
}

// Each duplicate of a grant leaves a lease behind, which slow members then have to revoke.
func TestSlowGrantLeavesFewLeases(t *testing.T) {
	t.Parallel()
	slow := grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if method == pb.Lease_LeaseGrant_FullMethodName {
			answerAt := time.Now().Add(2500 * time.Millisecond)
			defer func() { wait.Sleep(ctx, time.Until(answerAt)) }()
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	})

	cluster := startMember(t)
	cfg := client.Config{Endpoints: cluster.Endpoints(), DialOptions: []grpc.DialOption{slow}, RequestTimeout: require.Timeout}
	newSession(t, hedging(newClientWith(t, cfg)), time.Minute)

	if got := len(require.Must(cluster.Client(t).Leases(bounded(t)))(t).Leases); got > 2 {
		t.Errorf("got %d leases, want at most 2", got)
	}
}

// gRPC pings an idle connection along with the next request. The connection survives if the member takes 3.5 s to answer.
func TestSlowMemberKeepsItsConnection(t *testing.T) {
	t.Parallel()
	proxy := netfault.New(t, startMember(t).Endpoint(0))
	etcd := newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}}).Etcd()
	require.Must(etcd.Put(bounded(t), "fencelock/kv/key", "before"))(t)
	wait.Sleep(t.Context(), 11*time.Second) // gRPC allows no shorter keep-alive interval, and offers no event to wait for

	proxy.Stall()
	defer time.AfterFunc(3500*time.Millisecond, proxy.Pass).Stop()
	if _, err := etcd.Put(bounded(t), "fencelock/kv/key", "after"); err != nil { // etcd's client does not repeat a put
		t.Errorf("got %v, want the late answer", err)
	}
}
