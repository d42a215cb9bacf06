package recipe_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func devices(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("devices/", i))
	}
	return names
}

func TestLockAnyTakesAFreeOne(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd, c := cluster.Client(t), member(t, cluster, "a")
	pool := devices(3)
	ctx, cancel := hold(t, c, pool[0]).Bind(bounded(t))
	defer cancel()
	first, next := must(recipe.LockAny(ctx, c, pool...))(t), must(recipe.TryLockAny(ctx, c, pool...))(t)
	if first.Name() == pool[0] || next.Name() == pool[0] || first.Name() == next.Name() {
		t.Errorf("got %s and %s, want the two free ones", first.Name(), next.Name())
	}
	mustBe(t, "a try", second(recipe.TryLockAny(ctx, c, pool...)), client.ErrLocked)
	err := timeOut(t, 200*time.Millisecond, func(ctx context.Context) error { return second(recipe.LockAny(ctx, c, pool...)) })
	mustBe(t, "a wait", err, client.ErrLocked, context.DeadlineExceeded)
	for _, name := range pool {
		awaitQueue(t, etcd, name, 1)
	}
	mustBe(t, "its own lock alone", second(recipe.LockAny(ctx, c, pool[0])), client.ErrReentrant)
	mustBe(t, "a name twice", second(recipe.LockAny(ctx, c, "a", "b", "a")), client.ErrInvalidName)
	mustBe(t, "a bad name", second(recipe.LockAny(ctx, c, "a", "#")), client.ErrInvalidName)
	if _, err := recipe.LockAny(ctx, c); err == nil {
		t.Error("no names: got no error")
	}
}

// Waiters are served in order, by whichever lock is released. They have no claims on the pool's locks.
func TestLockAnyWaitsForTheFirstThatIsFree(t *testing.T) {
	t.Parallel()
	for _, size := range []int{3, 2 * client.MaxLocks} {
		cluster := oneMember(t)
		etcd, c, pool := cluster.Client(t), member(t, cluster, "holder"), devices(size)
		var held []*client.Lock
		for _, name := range pool {
			held = append(held, hold(t, c, name))
		}
		var waiting []<-chan result[*client.Lock]
		for i := range 2 {
			waiter := member(t, cluster, "waiter")
			waiting = append(waiting, start(func() (*client.Lock, error) { return recipe.LockAny(bounded(t), waiter, pool...) }))
			eventually(t, limit, "it is in line", func() bool { return len(lineOf(t, c).Waiters)+len(lineOf(t, c).Holders) == i+1 })
		}
		awaitQueue(t, etcd, pool[0], 1)
		for i, free := range []int{2, 1} {
			unlock(t, held[free])
			l := granted(t, waiting[i])
			if l.Name() != pool[free] || l.Token() <= held[free].Token() || claimOf(t, etcd, l).CreateRevision != int64(l.Token()) {
				t.Errorf("got %v after %v, want the next token of that lock", l.Sequencer(), held[free].Sequencer())
			}
			must(l.KV().Put(bounded(t), "k", nil))(t)
		}
		eventually(t, limit, "the line is empty", func() bool { return lineOf(t, c).Name == "" })
	}
}

// lineOf returns the lock for which the waiters of a pool line up, if there are any.
func lineOf(t *testing.T, c *client.Client) client.LockInfo {
	for info, err := range c.List(bounded(t), "devices/0.pool-") {
		require.NoError(t, err)
		return info
	}
	return client.LockInfo{}
}

func TestLockAnyPassesADeadWaiter(t *testing.T) {
	t.Parallel()
	cluster, pool := oneMember(t), devices(1)
	c := member(t, cluster, "a")
	held := hold(t, c, pool[0])
	proxy := netfault.New(t, cluster.Endpoint(0))
	defer proxy.Pass()
	dead := connect(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: time.Hour})
	start(func() (*client.Lock, error) { return recipe.LockAny(t.Context(), dead, pool...) })
	eventually(t, limit, "it is in line", func() bool { return lineOf(t, c).Name != "" })
	proxy.Stall()
	unlock(t, held)
	must(recipe.LockAny(bounded(t), c, pool...))(t)
}

func TestLockAnyExcludesEverybody(t *testing.T) {
	t.Parallel()
	cluster, pool := oneMember(t), devices(3)
	users := map[string]*atomic.Int64{pool[0]: {}, pool[1]: {}, pool[2]: {}}
	var working sync.WaitGroup
	for range 3 {
		c, ctx := member(t, cluster, "a"), within(t, 4*limit)
		anyOne := func() (*client.Lock, error) { return recipe.LockAny(ctx, c, pool...) }
		for _, lock := range []func() (*client.Lock, error){anyOne, anyOne, anyOne, func() (*client.Lock, error) { return c.Lock(ctx, pool[0]) }} {
			working.Go(func() {
				for range 15 {
					l, err := lock()
					if err != nil {
						t.Error(err)
						return
					}
					alone := users[l.Name()].Add(1) == 1
					if _, err := l.KV().Put(ctx, "k", nil); err != nil || !alone {
						t.Errorf("%v: alone: %v, write: %v", l.Sequencer(), alone, err)
					}
					users[l.Name()].Add(-1)
					l.UnlockAsync()
				}
			})
		}
	}
	working.Wait()
}
