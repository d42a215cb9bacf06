package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/netfault"
)

// watchCounter receives a value for each confirmed watch.
type watchCounter chan struct{}

func (w watchCounter) intercept(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	return countedStream{stream, w}, err
}

type countedStream struct {
	grpc.ClientStream
	confirmed watchCounter
}

func (s countedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if w, ok := m.(*pb.WatchResponse); ok && err == nil && w.Created {
		s.confirmed <- struct{}{}
	}
	return err
}

// look matches transactions with which a waiter reads the queue.
func look(txn *pb.TxnRequest) bool {
	for _, op := range append(txn.Success, txn.Failure...) {
		if op.GetRequestRange() == nil {
			return false
		}
	}
	return len(txn.Compare) == 1
}

// waitOn waits for a lock that another client holds. The watch is on the first endpoint.
// When waitOn returns, the waiting client has nothing left to do but wait.
func waitOn(t *testing.T, endpoints []string, name string) <-chan result {
	t.Helper()
	confirmed := make(watchCounter, 1000)
	var f faults
	looks := f.set(1, look, pass)
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints[:1],
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(confirmed.intercept), grpc.WithChainUnaryInterceptor(f.intercept)},
	})
	if err != nil {
		t.Fatalf("new etcd client: %v", err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	c := connect(t, client.Config{Etcd: etcd, Owner: "waiter", TTL: time.Minute})
	waiting := goLock(context.Background(), c, name)
	receive(t, confirmed, "confirmation of a watch")
	receive(t, looks.Done, "a look at the queue")
	etcd.SetEndpoints(endpoints...)
	return waiting
}

// The member that serves the watch is cut off, and the unlock happens on the others.
func TestWaiterLeavesAMemberThatIsCutOff(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	held := hold(t, connect(t, client.Config{Endpoints: cluster.Endpoints()[1:], TTL: time.Minute}), "orders")
	waiting := waitOn(t, cluster.Endpoints(), "orders")
	cluster.Isolate(0)
	unlock(t, held)
	if got := receiveWithin(t, 10*time.Second, waiting, "a waiter whose member is cut off"); got.err != nil {
		t.Errorf("got %v, want the lock", got.err)
	}
}

// Any one of the members hangs: no packet, no reset. A waiter still learns that the claim
// ahead of it is gone, and then that the next one is.
func TestWaiterHearsOfAReleaseWhileAMemberHangs(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	etcd := cluster.Client(t)
	healthy := connect(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute})
	var endpoints []string
	var proxies []*netfault.Proxy
	for i := range 3 {
		proxies = append(proxies, netfault.New(t, cluster.Endpoint(i)))
		endpoints = append(endpoints, proxies[i].Addr())
	}
	c := connect(t, client.Config{Endpoints: endpoints, Owner: "waiter", TTL: time.Minute})
	for i, proxy := range proxies {
		held := hold(t, healthy, "orders")
		ctx, cancel := context.WithCancel(t.Context())
		between := goLock(ctx, session(t, healthy, time.Minute), "orders")
		awaitQueue(t, etcd, "orders", 2)
		waiting := waitFor(t, etcd, c, "orders", 3)
		<-time.After(2 * time.Second) // by now, two members watch
		proxy.Stall()
		cancel()
		mustBe(t, "the one between", receive(t, between, "the one between").err, context.Canceled)
		start := time.Now()
		unlock(t, held)
		l := granted(t, waiting)
		if took := time.Since(start); took > 9*time.Second { // then the waiter would poll
			t.Errorf("member %d hangs: the lock came after %v, want a fraction of a second", i, took)
		}
		proxy.Pass()
		unlock(t, l)
	}
}

// A waiter gets no events during a thousand writes and a compaction. Its watch cannot be
// resumed.
func TestWaiterIsCutOffDuringACompaction(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, connect(t, client.Config{Endpoints: cluster.Endpoints(), TTL: time.Minute}), "orders")
	proxy := netfault.New(t, cluster.Endpoint(0))
	waiting := waitOn(t, []string{proxy.Addr()}, "orders")
	proxy.Refuse()
	proxy.Reset()
	for range 1000 {
		if _, err := etcd.Put(t.Context(), "busy", "x"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := etcd.Compact(t.Context(), revision(t, etcd), clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	proxy.Pass()
	unlock(t, held)
	if got := receiveWithin(t, 15*time.Second, waiting, "a waiter after a compaction"); got.err != nil {
		t.Errorf("got %v, want the lock", got.err)
	}
}

// Connections are reset all the time while a lock changes hands. No waiter is forgotten,
// and there are never two holders.
func TestHandOversSurviveResets(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	const workers, resets = 6, 60
	var clients []*client.Client
	var proxies []*netfault.Proxy
	for range 3 {
		proxy := netfault.New(t, cluster.Endpoint(0))
		proxies = append(proxies, proxy)
		clients = append(clients, connect(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: time.Minute}))
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var s section
	counts := make(chan int64, workers)
	for i := range workers {
		go func() {
			n := int64(0)
			for ctx.Err() == nil {
				n += passOnce(t, clients[i%3], &s)
			}
			counts <- n
		}()
	}
	ticker := time.NewTicker(60 * time.Millisecond)
	defer ticker.Stop()
	for i := range resets {
		<-ticker.C
		proxies[i%3].Reset()
	}
	stop()
	want := int64(0)
	for range workers {
		want += receive(t, counts, "a worker's last lock")
	}
	got := s.passed.Load()
	t.Logf("%d hand-overs amid %d resets", got, resets)
	if got != want || got < resets/2 {
		t.Errorf("the lock was held %d times, want %d, and at least %d", got, want, resets/2)
	}
	awaitQueue(t, cluster.Client(t), "orders", 0)
}

// passOnce passes through the section once, under the lock, and counts this.
func passOnce(t *testing.T, c *client.Client, s *section) int64 {
	l, err := c.Lock(context.Background(), "orders")
	if err != nil {
		t.Errorf("lock: %v", err)
		return 0
	}
	s.pass(t)
	if err := l.Unlock(context.Background()); err != nil && !errors.Is(err, client.ErrUncertain) {
		t.Errorf("unlock: %v", err)
	}
	return 1
}

// streamsOfWatches receives the context of each stream of watches, which ends with it.
type streamsOfWatches chan context.Context

func (s streamsOfWatches) intercept(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method == "/etcdserverpb.Watch/Watch" {
		s <- ctx
	}
	return open(ctx, desc, cc, method, opts...)
}

// A waiter's watch stream stays open for the next watch, until the client closes. A
// stream opened with a login is not kept: a member would refuse watches on it once the
// login is invalid.
func TestStreamOfWatchesEnds(t *testing.T) {
	cluster := oneMember(t)
	direct := cluster.Client(t)
	for _, user := range []string{"", "service"} {
		streams := make(streamsOfWatches, 100)
		etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Username: user, Password: user, Logger: zap.NewNop(),
			DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(streams.intercept)}})
		if err != nil {
			t.Fatal(err)
		}
		defer etcd.Close()
		c := connect(t, client.Config{Etcd: etcd})
		held := hold(t, member(t, cluster, "holder"), "orders")
		waiting := waitFor(t, direct, c, "orders", 2)
		stream := receive(t, streams, "a stream")
		unlock(t, held)
		unlock(t, granted(t, waiting))
		if user == "" {
			_ = c.Close()
		}
		receiveWithin(t, 5*time.Second, stream.Done(), "the end of the stream")
	}
}

// rootAndClerk starts a member that requires a login, and returns two clients. The clerk's
// role may only read the keys of locks.
func rootAndClerk(t *testing.T) (root, clerk *client.Client) {
	t.Helper()
	cluster := oneMember(t)
	etcd, ctx := cluster.Client(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, user := range []string{"root", "clerk"} {
		must(etcd.RoleAdd(ctx, user))
		must(etcd.UserAdd(ctx, user, user))
		must(etcd.UserGrantRole(ctx, user, user))
	}
	must(etcd.RoleGrantPermission(ctx, "clerk", "fencelock/", clientv3.GetPrefixRangeEnd("fencelock/"), clientv3.PermissionType(clientv3.PermRead)))
	must(etcd.AuthEnable(ctx))
	return connect(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "root"}),
		connect(t, client.Config{Endpoints: cluster.Endpoints(), Username: "clerk", Password: "clerk"})
}

// A Watch that may no longer be resumed returns the reason, and does not try forever.
func TestWatchWithoutPermission(t *testing.T) {
	t.Parallel()
	root, c := rootAndClerk(t)
	ctx := t.Context()
	c.Etcd().Watcher = &beforeWatch{Watcher: c.Etcd().Watcher, call: func(context.Context) {
		if _, err := root.Etcd().UserRevokeRole(ctx, "clerk", "clerk"); err != nil {
			t.Error(err)
		}
	}}
	ended := make(chan error, 1)
	go func() {
		for _, err := range c.Watch(ctx, "") {
			ended <- err
		}
	}()
	mustBe(t, "Watch", receive(t, ended, "the end of the watch"), rpctypes.ErrPermissionDenied)
}

// A refused watch ends the stream for all watches on it. One that is permitted goes on, and
// neither loses nor repeats an event.
func TestWatchOutlastsTheRefusalOfAnother(t *testing.T) {
	t.Parallel()
	root, c := rootAndClerk(t)
	var sameStream context.Context
	c.Etcd().Watcher = &beforeWatch{Watcher: c.Etcd().Watcher, call: func(ctx context.Context) {
		sameStream = ctx
		unlock(t, hold(t, root, "before"))
	}}
	var told []string
	for e, err := range c.Watch(bounded(t), "") {
		if err != nil {
			t.Fatalf("Watch after %q: %v", told, err)
		}
		if e.Claim.Lock == last {
			break
		}
		if told = append(told, fmt.Sprint(e.Kind, " ", e.Claim.Lock)); len(told) == 2 {
			r := receive(t, c.Etcd().Watch(sameStream, "forbidden"), "the refusal")
			if err := r.Err(); err == nil || err.Error() != rpctypes.ErrGRPCPermissionDenied.Error() {
				t.Fatalf("the other watch: got %v, want the member's refusal", err)
			}
			// Watch cannot resume until the loop goes on. By then, no read shows this lock.
			unlock(t, hold(t, root, "meanwhile"))
			hold(t, root, last)
		}
	}
	checkTold(t, told, "acquired before", "released before", "acquired meanwhile", "released meanwhile")
}

// beforeWatch calls a function before the first watch, with its context.
type beforeWatch struct {
	clientv3.Watcher
	call func(context.Context)
	once sync.Once
}

func (w *beforeWatch) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	w.once.Do(func() { w.call(ctx) })
	return w.Watcher.Watch(ctx, key, opts...)
}
