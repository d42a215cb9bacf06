//go:build long

package client_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// renewalCounter counts the renewals of a client.
type renewalCounter struct {
	client.Observers
	renewed atomic.Int64
}

func (c *renewalCounter) Renewed(time.Duration, error) { c.renewed.Add(1) }

// There are about three renewals per TTL and session, no matter how many locks the
// session holds or has held.
func TestRenewalsPerTTL(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	const sessions, ttl, ttls = 4, 5 * time.Second, 2
	var count renewalCounter
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Observer: &count})

	var all []*client.Session
	for i := range sessions {
		s := newSession(t, c, ttl)
		all = append(all, s)
		for j := range 5 {
			mustLock(t, s, fmt.Sprint("held/", i, "/", j))
		}
	}

	before, begin := count.renewed.Load(), time.Now()
	for i := 0; time.Since(begin) < ttls*ttl; i++ {
		mustUnlock(t, mustLock(t, all[i%sessions], fmt.Sprint("short/", i%sessions)))
	}
	took := time.Since(begin)

	perTTL := float64(count.renewed.Load()-before) / sessions / (float64(took) / float64(ttl))
	t.Logf("%.2f renewals per TTL and session", perTTL)
	if perTTL < 2 || perTTL > 3.5 {
		t.Errorf("%.2f renewals per TTL and session, want about 3", perTTL)
	}
	for _, s := range all {
		if err := s.Err(); err != nil {
			t.Errorf("session: %v", err)
		}
	}
}

// The number of events per handoff does not grow with the number of waiters, even if all
// of them belong to one session.
func TestEventsPerHandOver(t *testing.T) {
	t.Parallel()
	for _, waiters := range []int{50, 200} {
		for _, together := range []bool{false, true} {
			if perHandOver := eventsPerHandOver(t, waiters, together); perHandOver > 2.5 {
				t.Errorf("%d waiters, in one session: %v: %.2f events per handoff, want about one", waiters, together, perHandOver)
			}
		}
	}
}

func eventsPerHandOver(t *testing.T, waiters int, together bool) float64 {
	t.Helper()
	cluster := startMember(t)
	var events atomic.Int64
	hooks := watchHooks{response: func(resp *pb.WatchResponse) { events.Add(int64(len(resp.Events))) }}
	c := newClientWith(t, client.Config{
		Endpoints:      cluster.Endpoints(),
		DialOptions:    []grpc.DialOption{hooks.option()},
		RequestTimeout: require.Timeout,
	})
	first := mustLock(t, c, "orders")

	// Each waiter has its own claim. They arrive in batches, because a session commits its claims on one lock one by
	// one, and a busy machine cannot commit them all within one timeout.
	const batch = 25
	etcd := cluster.Client(t)
	locked := make(chan locktest.Result[*client.Lock], waiters)
	one := newSession(t, c, time.Minute)
	for i := range waiters {
		lock := func() (*client.Lock, error) {
			return one.Acquire(context.Background(), "orders", client.Options{Labels: keys.Election.Labels()})
		}
		if !together {
			s := newSession(t, c, time.Minute)
			lock = func() (*client.Lock, error) { return s.Lock(context.Background(), "orders") }
		}
		go func() {
			l, err := lock()
			locked <- locktest.Result[*client.Lock]{Handle: l, Err: err}
		}()

		if started := i + 1; started%batch == 0 || started == waiters {
			awaitQueue(t, etcd, "orders", started+1)
		}
	}

	before := events.Load()
	mustUnlock(t, first)
	for range waiters {
		mustUnlock(t, locktest.AwaitGrant(t, locked))
	}
	_ = c.Close() // a busy machine cannot revoke hundreds of leases within the two seconds that Close allows

	perHandOver := float64(events.Load()-before) / float64(waiters)
	t.Logf("%d waiters: %.2f events per handoff", waiters, perHandOver)
	return perHandOver
}

// When a lock passes from client to client, each handoff costs one watch, one read and one write. The write both
// deletes a client's old claim and puts its next one.
func TestCostOfAHandOver(t *testing.T) {
	t.Parallel()
	for _, clients := range []int{2, 5} {
		t.Run(fmt.Sprint(clients, " clients"), func(t *testing.T) {
			const rounds = 60
			cost := countHandOvers(t, clients, rounds)

			// An extra request in each handoff would double a count. The margin is for goroutines that are descheduled.
			most, slow := int64(clients*rounds*3/2), cost.slow.Load()
			t.Logf("%d handoffs, %d of them slow: %d commits, %d reads, %d watches",
				clients*rounds, slow, cost.commits, cost.reads.Load(), cost.watches.Load())
			if got, want := cost.commits, most; got > want {
				t.Errorf("got %d commits, want at most %d", got, want)
			}
			if got, want := cost.reads.Load(), most+slow; got > want {
				t.Errorf("got %d reads, want at most %d", got, want)
			}
			if got, want := cost.watches.Load(), most; got > want {
				t.Errorf("got %d watches, want at most %d", got, want)
			}
		})
	}
}

// handOverCost is what all clients have spent together.
type handOverCost struct {
	commits        int64
	reads, watches atomic.Int64

	// slow counts the calls that took 100 ms or more, as some do on a busy machine. Such a waiter
	// reads its queue once more, without an event.
	slow atomic.Int64
}

// countHandOvers makes each of some clients lock and release one lock for a number of rounds.
func countHandOvers(t *testing.T, clients, rounds int) *handOverCost {
	t.Helper()
	cluster, cost := startMember(t), &handOverCost{}
	options := onCall(func(request any) {
		if txn, ok := request.(*pb.TxnRequest); ok && !grpcfault.Writes(txn) {
			cost.reads.Add(1)
		}
	})
	hooks := watchHooks{request: func(*pb.WatchCreateRequest) { cost.watches.Add(1) }}
	options = append(options, hooks.option())

	etcd := cluster.Client(t)
	before := revision(t, etcd)
	var going sync.WaitGroup
	for range clients {
		c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: options, TTL: time.Minute})
		going.Go(func() {
			for range rounds {
				began := time.Now()
				mustLock(t, c, "orders").UnlockAsync()
				if time.Since(began) >= 100*time.Millisecond {
					cost.slow.Add(1)
				}
			}
		})
	}
	going.Wait()

	cost.commits = revision(t, etcd) - before
	return cost
}
