package client_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestRefusedTryWritesNothing(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	held := mustLock(t, newClient(t, cluster, "a"), "orders")
	b := newClient(t, cluster, "b")
	waiting := startWaiter(t, etcd, newClient(t, cluster, "c"), "orders", 2)
	mustUnlock(t, mustLock(t, b, "other")) // B has a session now

	before, entries := revision(t, etcd), testbed.RaftIndex(t, cluster)
	for range 20 {
		_, err := b.TryLock(t.Context(), "orders")
		wantLockedBy(t, "TryLock", err, "a", held.Token())
	}

	if got := revision(t, etcd); got != before {
		t.Errorf("refused tries moved the revision from %d to %d, want no write", before, got)
	}
	if got := testbed.RaftIndex(t, cluster); got != entries {
		t.Errorf("refused tries made %d entries in the Raft log, want none: they would cost every member a transaction", got-entries)
	}

	mustUnlock(t, held)
	mustUnlock(t, locktest.AwaitGrant(t, waiting))
}

// Another client takes the lock between a try's read and its put. The try is refused, and
// is never in the queue.
func TestTryThatIsOvertakenWaitsForNobody(t *testing.T) {
	t.Parallel()
	for name, try := range map[string]func(*client.Client) error{
		"TryLock": func(c *client.Client) error { return errOf(c.TryLock(context.Background(), "orders")) },
		"AcquireShared with Try": func(c *client.Client) error {
			return errOf(c.AcquireShared(context.Background(), "orders", client.Options{Try: true}))
		},
		"AcquireAll with Try": func(c *client.Client) error {
			return errOf(c.AcquireAll(context.Background(), []string{"orders", "stock"}, client.Options{Try: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := startMember(t)
			etcd := cluster.Client(t)
			var f grpcfault.Injector
			cfg := client.Config{Endpoints: cluster.Endpoints(), DialOptions: f.DialOptions(), RequestTimeout: require.Timeout}
			c := newClientWith(t, cfg)
			faster := newClient(t, cluster, "faster")

			// A client repeats a put that gets no answer, so all of its puts are held back.
			overtaking, overtaken := context.WithCancel(t.Context())
			defer overtaken()
			puts := f.Set(grpcfault.All, claimPut("orders"), grpcfault.Before(func(grpcfault.Request) { <-overtaking.Done() }))

			tried := locktest.GoCall(func() error { return try(c) })
			awaitIntercept(t, puts)
			held := mustLock(t, faster, "orders")
			overtaken()

			wantLockedBy(t, name, locktest.AwaitWithin(t, 5*time.Second, tried, "a try"), "faster", held.Token())
			if got := queueOf(t, etcd, "orders"); len(got) != 1 {
				t.Errorf("queue %v, want the claim of the faster one alone", keysOf(got))
			}
			mustUnlock(t, held)
		})
	}
}

func TestOneOfTwentyRacersWins(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var clients []*client.Client
	for _, owner := range []string{"a", "b", "c", "d"} {
		clients = append(clients, newClient(t, cluster, owner))
	}

	for range 20 {
		ctx := bounded(t)
		var mu sync.Mutex
		var won []*client.Lock
		var refused []error
		var racing sync.WaitGroup
		start := make(chan struct{})
		for i := range 20 {
			racing.Go(func() {
				<-start
				l, err := clients[i%4].TryLock(ctx, "orders")
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					won = append(won, l)
				} else {
					refused = append(refused, err)
				}
			})
		}
		close(start)
		racing.Wait()

		if len(won) != 1 {
			t.Fatalf("%d racers won, want one; the others: %v", len(won), refused)
		}
		for _, err := range refused {
			var locked *client.LockedError
			if !errors.As(err, &locked) || locked.Holder.Token != won[0].Token() {
				t.Errorf("a racer got %v, want locked by token %v", err, won[0].Token())
			}
		}
		if got := queueOf(t, etcd, "orders"); len(got) != 1 {
			t.Errorf("queue %v, want one claim", keysOf(got))
		}
		mustUnlock(t, won[0])
	}
}

// A try that is canceled leaves nothing behind.
func TestCanceledTryLeavesNothing(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	var f grpcfault.Injector
	c := hedging(dialThrough(t, &f, cluster))
	mustUnlock(t, mustLock(t, c, "orders"))

	began := time.Now()
	ctx, cancel := context.WithCancel(t.Context())
	f.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
		cancel()                 // while the request is in flight
		return grpcfault.Hang(r) // a duplicate is answered, after the caller has left
	})

	_, err := c.TryLock(ctx, "orders")
	wantError(t, "TryLock", err, context.Canceled)
	wantClaimsLeft(t, etcd, began, queuePrefix("orders"), 0)
}

// The holders change all the time, and each refusal names one of them.
func TestTryLockAmidHandOversNamesAHolder(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "b")

	ctx, cancel := context.WithCancel(t.Context())
	var churning sync.WaitGroup
	for _, owner := range []string{"a1", "a2"} {
		a := newClient(t, cluster, owner)
		churning.Go(func() {
			for ctx.Err() == nil {
				if l, err := a.Lock(ctx, "orders"); err == nil {
					_ = l.Unlock(ctx)
				}
			}
		})
	}

	refused, won := 0, 0
	for refused < 300 && won < 10_000 {
		l, err := c.TryLock(ctx, "orders")
		var locked *client.LockedError
		switch {
		case err == nil:
			won++
			mustUnlock(t, l)
		case !errors.As(err, &locked) || (locked.Holder.Owner != "a1" && locked.Holder.Owner != "a2"):
			t.Fatalf("got %v, want a lock, or locked by a1 or a2", err)
		default:
			refused++
		}
	}

	cancel()
	churning.Wait()
	t.Logf("%d tries refused, %d won", refused, won)
	if refused < 300 {
		t.Errorf("%d tries were refused, want 300", refused)
	}
}

// A try for a shared lock or a permit succeeds even if other clients take the same lock or semaphore while it is in flight.
func TestTriesThatDoNotExcludeEachOther(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	var f grpcfault.Injector
	c, other := dialThrough(t, &f, cluster), newClient(t, cluster, "other")

	for name, try := range map[string]func(c *client.Client) error{
		"lock": func(c *client.Client) error {
			return errOf(c.AcquireShared(t.Context(), "orders", client.Options{Try: true}))
		},
		"semaphore": func(c *client.Client) error {
			return errOf(c.Semaphore("jobs", 1000).Acquire(t.Context(), client.Options{Try: true}))
		},
	} {
		if err := errors.Join(try(c), try(other)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		f.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return len(txn.Success) > 1 }, func(r grpcfault.Request) error {
			_ = try(other)
			return r.Send()
		})
		if err := try(c); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		f.Clear()
	}
}
