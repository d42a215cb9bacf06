//go:build long

package client_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
)

// nest takes locks one inside the other, and holds them for a while.
func nest(ctx context.Context, c *client.Client, hold time.Duration, names ...string) error {
	if len(names) == 0 {
		time.Sleep(hold)
		return nil
	}
	return c.Do(ctx, names[0], func(ctx context.Context, _ *client.Lock) error { return nest(ctx, c, hold, names[1:]...) })
}

// keepNesting repeats nest without a pause until stop is called or the test ends. It returns after the first turn.
func keepNesting(t *testing.T, c *client.Client, hold time.Duration, names ...string) (turns *atomic.Int64, stop func()) {
	t.Helper()
	turns = new(atomic.Int64)
	ctx, stop := context.WithCancel(t.Context())
	var working sync.WaitGroup
	t.Cleanup(working.Wait)
	working.Go(func() {
		for ctx.Err() == nil {
			if err := nest(ctx, c, hold, names...); err != nil && ctx.Err() == nil {
				t.Error(err)
				return
			}
			turns.Add(1)
		}
	})

	eventually(t, "the first turn", func() bool { return turns.Load() > 0 })
	return turns, stop
}

// Neither lock is ever free, and each turn takes longer than the set's first wait.
func TestSetAmongBusySingleLocks(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	for _, name := range []string{"a", "a", "b", "b"} {
		keepNesting(t, newClient(t, cluster, "single"), client.FirstSetWait*6/5, name)
	}

	mustUnlock(t, mustLockAll(t, steppingBack(newClient(t, cluster, "set")), "a", "b"))
}

// Whenever the set has waited for a, the next goroutine of its own session is already at the turnstile, and will ask for b.
func TestSetAmongBusyNestingGoroutines(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "both")
	c.SetStepBackAfter(25 * time.Millisecond)
	for range 3 {
		keepNesting(t, c, 100*time.Millisecond, "a", "b")
	}

	mustUnlock(t, mustLockAll(t, c, "a", "b"))
}

// Nesting callers leave no gap for a set. They keep taking turns, and the set gets its locks once there is a gap.
func TestSetDoesNotStarveNestingCallers(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	turns, stopFirst := keepNesting(t, newClient(t, cluster, "first"), 10*time.Millisecond, "a", "b")
	_, stopSecond := keepNesting(t, newClient(t, cluster, "second"), 10*time.Millisecond, "a", "b")
	_, stopThird := keepNesting(t, newClient(t, cluster, "third"), 10*time.Millisecond, "a", "b")

	c := newClient(t, cluster, "set")
	c.SetStepBackAfter(25 * time.Millisecond)
	done := goCall(func() error {
		return c.DoAll(t.Context(), []string{"a", "b"}, func(context.Context, *client.LockSet) error { return nil })
	})

	// If the set always rejoined at once, and for twice as long, the last of these turns would take many minutes.
	for range 30 {
		before := turns.Load()
		eventually(t, "another turn", func() bool { return turns.Load() > before })
	}

	stopFirst()
	stopSecond()
	stopThird()
	if err := locktest.Await(t, done, "DoAll"); err != nil {
		t.Error(err)
	}
}

// A set learns from one round how long a queue takes. So it keeps its places behind the next holder, who is much quicker.
func TestSetAdaptsToASlowQueue(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, single, c := cluster.Client(t), newClient(t, cluster, "single"), newClient(t, cluster, "set")
	c.SetStepBackAfter(25 * time.Millisecond)

	slow := mustLock(t, single, "a")
	waiting := goLockAll(t.Context(), c, "a", "b")
	awaitStepBack(t, etcd)
	quick := mustLock(t, single, "b")
	time.Sleep(4 * time.Second) // the work of each holder
	mustUnlock(t, slow)

	awaitQueue(t, etcd, "b", 2)
	joined := queueOf(t, etcd, "b")[1].CreateRevision
	time.Sleep(200 * time.Millisecond)
	mustUnlock(t, quick)
	if got := locktest.AwaitGrant(t, waiting).Token(); int64(got) != joined {
		t.Errorf("got the token %v, want %d from the second round", got, joined)
	}
}
