package client_test

import (
	"context"
	"errors"
	"fmt"
	"path"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// traffic counts the calls, streams and watches of a client.
type traffic struct {
	mu   sync.Mutex
	sent map[string]int
}

func (tr *traffic) add(what string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.sent[what]++
}

func (tr *traffic) count(what string) int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.sent[what]
}

func (tr *traffic) take() map[string]int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	sent := tr.sent
	tr.sent = map[string]int{}
	return sent
}

// awaitWatches waits until the client has watched n claims, and has read them after that.
func (tr *traffic) awaitWatches(t *testing.T, n int) {
	t.Helper()
	eventually(t, "the claims are watched", func() bool { return tr.count("watch") >= n && tr.count("claim read") >= n })
}

func withTraffic(t *testing.T, endpoints []string) (*client.Client, *traffic) {
	tr := &traffic{sent: map[string]int{}}
	calls := onCall(func(request any) {
		tr.add(fmt.Sprintf("%T", request))
		if txn, ok := request.(*pb.TxnRequest); ok && len(txn.Compare) == 0 {
			for range txn.Success {
				tr.add("claim read")
			}
		}
	})
	streams := grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		tr.add(path.Base(method))
		return open(ctx, desc, conn, method, opts...)
	})
	watches := watchHooks{request: func(*pb.WatchCreateRequest) { tr.add("watch") }}

	return dial(t, endpoints, append(calls, streams, watches.option())...), tr
}

// Once its claim is watched, a holder that does nothing sends nothing but renewals.
func TestIdleHolderOnlyRenews(t *testing.T) {
	t.Parallel()
	c, tr := withTraffic(t, startMember(t).Endpoints())
	l := mustLock(t, newSession(t, c, 9*time.Second), "idle")
	tr.awaitWatches(t, 1)
	nextRenewal := func() {
		before := l.Deadline()
		eventually(t, "the lease is renewed", func() bool { return l.Deadline().Sub(before) > time.Second })
	}

	nextRenewal()
	tr.take()
	nextRenewal()
	if sent := tr.take(); len(sent) != 1 || sent["*etcdserverpb.LeaseKeepAliveRequest"] == 0 {
		t.Errorf("from one renewal to the next, the client sent %v, want only that renewal", sent)
	}
}

// A client's own stream carries its renewals, so an idle holder opens no stream for them.
func TestIdleHolderRenewsOnItsStream(t *testing.T) {
	t.Parallel()
	var faults grpcfault.Injector
	c := dialThrough(t, &faults, startMember(t))
	l := mustLock(t, newSession(t, c, 3*time.Second), "idle")

	faults.Deny("LeaseKeepAlive") // a separate keep-alive stream would not be affected
	locktest.AwaitWithin(t, require.Timeout, l.Done(), "the end of a lock whose renewals are refused")
	if err := l.Err(); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("got %v, want the refusal", err)
	}
}

// Only the watch can report this break, because the session's next renewal is minutes away.
func TestBreakOfAWatchedClaim(t *testing.T) {
	t.Parallel()
	c, tr := withTraffic(t, startMember(t).Endpoints())
	s := newSession(t, c, 10*time.Minute)
	broken, other := mustLock(t, s, "broken"), mustLock(t, s, "other")
	tr.awaitWatches(t, 2)

	require.NoError(t, c.Break(bounded(t), client.Claim{Lock: broken.Name(), Token: broken.Token()}, ""))
	locktest.AwaitWithin(t, noticeTimeout, broken.Done(), "the end of the broken lock")
	wantError(t, "the broken lock", broken.Err(), client.ErrLost)
	mustUnlock(t, other)
}

func TestBreakPermit(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "holder")
	permit := require.Must(c.Semaphore("uploads", 1).Acquire(bounded(t), client.Options{}))(t)
	claim := require.Must(c.InspectSemaphore(bounded(t), "uploads"))(t).Holders[0]

	// A lock of the same name can have the same token, if one commit has put both claims. Only the mode tells them apart.
	ofLock := client.Claim{Lock: claim.Lock, Token: claim.Token}
	wantError(t, "a break of the lock", c.Break(bounded(t), ofLock, ""), client.ErrNotHeld)
	require.NoError(t, c.Break(bounded(t), claim, ""))
	locktest.AwaitWithin(t, noticeTimeout, permit.Done(), "the end of the permit")
	wantError(t, "a second break", c.Break(bounded(t), claim, ""), client.ErrNotHeld)
}

func TestWatchesEndWithTheirLocks(t *testing.T) {
	t.Parallel()
	streams := make(chan context.Context, 10)
	hooks := watchHooks{stream: func(ctx context.Context) { streams <- ctx }}
	c := dial(t, startMember(t).Endpoints(), hooks.option())

	for range 2 {
		set := require.Must(c.AcquireAll(bounded(t), []string{"a", "b"}, client.Options{}))(t)
		stream := locktest.Await(t, streams, "a stream of watches")

		mustUnlock(t, set)
		locktest.Await(t, stream.Done(), "the end of the stream")
	}
}
