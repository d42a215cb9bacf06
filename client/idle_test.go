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
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// traffic counts what an etcd client sends: calls and streams by their methods, and watches.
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
	eventually(t, limit, "the claims are watched", func() bool { return tr.count("watch") >= n && tr.count("claim read") >= n })
}

func withTraffic(t *testing.T, endpoints []string) (*clientv3.Client, *traffic) {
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
	return dial(t, endpoints, calls, streams, watches.option()), tr
}

// Once its claim is watched, a holder that does nothing sends nothing but renewals.
func TestIdleHolderOnlyRenews(t *testing.T) {
	t.Parallel()
	etcd, tr := withTraffic(t, oneMember(t).Endpoints())
	l := hold(t, session(t, clientOf(t, etcd), 9*time.Second), "idle")
	tr.awaitWatches(t, 1)
	nextRenewal := func() {
		before := l.Deadline()
		eventually(t, limit, "the lease is renewed", func() bool { return l.Deadline().Sub(before) > time.Second })
	}
	nextRenewal()
	tr.take()
	nextRenewal()
	if sent := tr.take(); len(sent) != 1 || sent["LeaseKeepAlive"] == 0 {
		t.Errorf("from one renewal to the next, the client sent %v, want only that renewal", sent)
	}
}

// A client's own stream carries its renewals, so an idle holder opens no stream for them.
func TestIdleHolderRenewsOnItsStream(t *testing.T) {
	t.Parallel()
	var faults grpcfault.Injector
	l := hold(t, session(t, clientOf(t, faults.Client(t, clientv3.Config{Endpoints: oneMember(t).Endpoints()})), 3*time.Second), "idle")
	faults.Deny("LeaseKeepAlive") // this does not affect a stream of renewals
	receiveWithin(t, limit, l.Done(), "the end of a lock whose renewals are refused")
	if err := l.Err(); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("got %v, want the refusal", err)
	}
}

// The watch reports the break: the session's next renewal is minutes away.
func TestBreakOfAWatchedClaim(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	for _, prefix := range []string{"", "tenant/"} {
		etcd, tr := withTraffic(t, cluster.Endpoints())
		etcd.KV = namespace.NewKV(etcd.KV, prefix)
		etcd.Lease = namespace.NewLease(etcd.Lease, prefix)
		c := clientOf(t, etcd)
		s := session(t, c, 10*time.Minute)
		broken, other := hold(t, s, "broken"), hold(t, s, "other")
		tr.awaitWatches(t, 2)
		if err := c.Break(bounded(t), client.Claim{Lock: broken.Name(), Token: broken.Token()}, ""); err != nil {
			t.Fatal(err)
		}
		receiveWithin(t, soon, broken.Done(), "the end of the broken lock")
		mustBe(t, "the broken lock", broken.Err(), client.ErrLost)
		unlock(t, other)
	}
}

func TestBreakAfterTheWatchingMemberHasStopped(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd, tr := withTraffic(t, cluster.Endpoints())
	l := hold(t, session(t, clientOf(t, etcd), 10*time.Minute), "broken")
	tr.awaitWatches(t, 1)
	cluster.Stop(0)
	cluster.Restart(0)
	if err := member(t, cluster, "operator").Break(bounded(t), client.Claim{Lock: l.Name(), Token: l.Token()}, ""); err != nil {
		t.Fatal(err)
	}
	receive(t, l.Done(), "the end of the broken lock")
}

func TestBreakPermit(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "holder")
	permit := must(c.Semaphore("uploads", 1).Acquire(bounded(t), client.Options{}))(t)
	claim := must(c.InspectSemaphore(bounded(t), "uploads"))(t).Holders[0]

	// A lock of the same name can have the same token, if one commit has put both claims. Only the mode tells them apart.
	ofLock := client.Claim{Lock: claim.Lock, Token: claim.Token}
	mustBe(t, "a break of the lock", c.Break(bounded(t), ofLock, ""), client.ErrNotHeld)
	if err := c.Break(bounded(t), claim, ""); err != nil {
		t.Fatal(err)
	}
	receiveWithin(t, soon, permit.Done(), "the end of the permit")
	mustBe(t, "a second break", c.Break(bounded(t), claim, ""), client.ErrNotHeld)
}
