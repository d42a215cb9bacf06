package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/netfault"
)

// costs counts the requests that clients send.
type costs struct{ watches, reads, writes atomic.Int64 }

func (c *costs) unary(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if txn, ok := req.(*pb.TxnRequest); ok {
		count := &c.reads
		for _, op := range append(txn.Success, txn.Failure...) {
			if op.GetRequestRange() == nil {
				count = &c.writes
			}
		}
		defer count.Add(1)
	}
	return invoke(ctx, method, req, reply, cc, opts...)
}

func (c *costs) stream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	return costlyStream{stream, c}, err
}

type costlyStream struct {
	grpc.ClientStream
	of *costs
}

func (s costlyStream) SendMsg(m any) error {
	if w, ok := m.(*pb.WatchRequest); ok && w.GetCreateRequest() != nil {
		s.of.watches.Add(1)
	}
	return s.ClientStream.SendMsg(m)
}

// client returns a client whose requests are counted.
func (c *costs) client(t *testing.T, cluster *clustertest.Cluster) *client.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints(), Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(c.unary), grpc.WithChainStreamInterceptor(c.stream)}})
	if err != nil {
		t.Fatalf("new etcd client: %v", err)
	}
	t.Cleanup(func() { _ = etcd.Close() })
	return connect(t, client.Config{Etcd: etcd, TTL: time.Minute})
}

// When a lock passes from client to client, each hand-over costs one write, which
// contains the end of the last claim and the next claim, as well as a watch and seldom a read.
// On a busy machine, long waits cost more, so the cheapest of several rounds counts.
func TestCostOfAHandOver(t *testing.T) {
	for _, clients := range []int{2, 5} {
		t.Run(fmt.Sprint(clients, " clients"), func(t *testing.T) {
			cluster := oneMember(t)
			for turns := 5; ; turns-- {
				writes, reads, watches := costOfHandOvers(t, cluster, clients)
				t.Logf("for each hand-over %.2f writes, %.2f reads, %.2f watches", writes, reads, watches)
				if writes <= 1.2 && reads < 0.95 && watches <= 1.1 {
					return
				}
				if turns == 0 {
					t.Fatal("want one write, one watch, and less than one read")
				}
			}
		})
	}
}

// costOfHandOvers makes clients lock and release one lock again and again, and returns
// the cost of each hand-over.
func costOfHandOvers(t *testing.T, cluster *clustertest.Cluster, clients int) (writes, reads, watches float64) {
	t.Helper()
	const rounds = 60
	var cost costs
	var going sync.WaitGroup
	for range clients {
		c := cost.client(t, cluster)
		going.Go(func() {
			for range rounds {
				hold(t, c, "orders").Release()
			}
		})
	}
	going.Wait()
	per := func(n *atomic.Int64) float64 { return float64(n.Load()) / rounds / float64(clients) }
	return per(&cost.writes), per(&cost.reads), per(&cost.watches)
}

// A waiter's member is cut off, or its connection and the history are gone. The waiter
// still gets the lock.
func TestWaitThroughAMemberThatFails(t *testing.T) {
	for how, spoil := range map[string]func(*testing.T, *clustertest.Cluster, *netfault.Proxy){
		"the member is cut off": func(_ *testing.T, cluster *clustertest.Cluster, _ *netfault.Proxy) { cluster.Isolate(0) },
		"the member hangs":      func(_ *testing.T, _ *clustertest.Cluster, proxy *netfault.Proxy) { proxy.Stall() },
		"the history is compacted": func(t *testing.T, cluster *clustertest.Cluster, proxy *netfault.Proxy) {
			proxy.Refuse()
			proxy.Reset()
			etcd := cluster.MemberClient(t, 1)
			for range 20 {
				if _, err := etcd.Put(t.Context(), "busy", "x"); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := etcd.Compact(t.Context(), revision(t, etcd), clientv3.WithCompactPhysical()); err != nil {
				t.Fatal(err)
			}
			proxy.Pass()
		},
		"another leads": func(t *testing.T, cluster *clustertest.Cluster, _ *netfault.Proxy) {
			leader := cluster.Leader(t.Context())
			eventually(t, limit, "another member leads", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // on a busy machine, it can fail and never return
				defer cancel()
				_, _ = cluster.MemberClient(t, leader).MoveLeader(ctx, cluster.Members[(leader+1)%3].ID())
				return cluster.Leader(t.Context()) != leader
			})
		},
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			cluster := clustertest.Start(t, 3)
			etcd := cluster.MemberClient(t, 1)
			proxy := netfault.New(t, cluster.Endpoint(0))
			own, err := clientv3.New(clientv3.Config{Endpoints: []string{proxy.Addr()}, Logger: zap.NewNop()})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = own.Close() })
			holder := session(t, connect(t, client.Config{Endpoints: cluster.Endpoints()[1:]}), time.Minute)
			waiter := session(t, connect(t, client.Config{Etcd: own, DialTimeout: limit}), time.Minute)
			held := hold(t, holder, "orders")
			waiting := waitFor(t, etcd, waiter, "orders", 2)
			own.SetEndpoints(proxy.Addr(), cluster.Endpoint(1), cluster.Endpoint(2))
			spoil(t, cluster, proxy)
			unlock(t, held)
			if got := receiveWithin(t, 20*time.Second, waiting, "the second wait"); got.err != nil {
				t.Errorf("got %v, want the lock", got.err)
			}
		})
	}
}

// If a waiter leaves, the one behind it does not hold, even if the next goroutine of its
// session puts a claim in the same transaction.
func TestWaiterBehindAWaiterThatLeaves(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	held := hold(t, member(t, cluster, "holder"), "orders")
	ctx, leave := context.WithCancel(t.Context())
	s := session(t, member(t, cluster, "between"), time.Minute)
	between := goLock(ctx, labelled{s, "one"}, "orders")
	awaitQueue(t, etcd, "orders", 2)
	next := goLock(t.Context(), labelled{s, "two"}, "orders")
	awaitLocalQueue(t, s, 1)
	var f faults
	last := waitFor(t, etcd, connect(t, client.Config{Etcd: f.client(t, cluster)}), "orders", 3)
	looks := f.set(2, look, pass)
	leave()
	mustBe(t, "the one between", receive(t, between, "the one between").err, context.Canceled)
	for range 2 { // after the other waiter has left, and after a longer wait
		select {
		case <-looks.Done:
		case got := <-last:
			t.Fatalf("got %v, %v while another holds", got.lock, got.err)
		}
	}
	unlock(t, held)
	unlock(t, granted(t, last))
	unlock(t, granted(t, next))
}

// The next holder reads what the last one has written, without a commit, and the last one
// is refused.
func TestStoreAfterAHandOver(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	holder := session(t, member(t, cluster, "holder"), time.Minute)
	waiter := session(t, member(t, cluster, "waiter"), time.Minute)
	for i := range 3 {
		held := hold(t, holder, "orders")
		waiting := waitFor(t, etcd, waiter, "orders", 2)
		late := held.KV()
		if _, err := late.Put(t.Context(), "n", []byte(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
		unlock(t, held)
		next := granted(t, waiting)
		before := revision(t, etcd)
		record, err := next.KV().Get(t.Context(), "n")
		if err != nil || string(record.Value) != fmt.Sprint(i) {
			t.Errorf("Get of the next holder: got %q, %v, want %d", record.Value, err, i)
		}
		if commits := revision(t, etcd) - before; commits != 0 {
			t.Errorf("its read changed the store %d times, want never", commits)
		}
		if _, err := late.Put(t.Context(), "n", []byte("late")); err == nil || errors.Is(err, client.ErrUncertain) {
			t.Errorf("Put of the one before: got %v, want a refusal", err)
		}
		unlock(t, next)
	}
}
