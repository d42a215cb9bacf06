package recipe_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func devices(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("devices/", i))
	}
	return names
}

// goLockAny starts a caller, and waits until the pool's semaphore has n claims.
func goLockAny(t *testing.T, c *client.Client, names []string, n int) <-chan locktest.Result[*client.Lock] {
	t.Helper()
	ctx := bounded(t)
	got := locktest.Go(func() (*client.Lock, error) { return recipe.LockAny(ctx, c, recipe.Pool{Names: names}) })
	awaitCallers(t, c, n)
	return got
}

// awaitCallers waits until the pool's semaphore has n claims.
func awaitCallers(t *testing.T, c *client.Client, n int) {
	t.Helper()
	eventually(t, fmt.Sprint("the pool has callers: ", n), func() bool {
		semaphores, err := inspect.Semaphores(t.Context(), core.Of(c), "devices/0.pool-")
		require.NoError(t, err)

		claims := 0
		for _, info := range semaphores {
			claims += len(info.Holders) + len(info.Waiters)
		}
		return claims == n
	})
}

func awaitSilence(t *testing.T, proxy *netfault.Proxy) {
	t.Helper()
	eventually(t, "the callers send nothing for half a second", func() bool {
		return errors.Is(proxy.AwaitUp(within(t, 500*time.Millisecond), proxy.BytesUp()+1), context.DeadlineExceeded)
	})
}

func TestLockAnyTakesAFreeOne(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, c := cluster.Client(t), newClient(t, cluster, "a")
	pool, try := recipe.Pool{Names: devices(3)}, recipe.Pool{Names: devices(3), Try: true}

	ctx, cancel := require.Must(recipe.LockAny(bounded(t), c, pool))(t).Bind(bounded(t))
	defer cancel()
	require.Must(recipe.LockAny(ctx, c, pool))(t)
	last := require.Must(recipe.LockAny(ctx, c, try))(t)
	wantError(t, "a try", errOf(recipe.LockAny(ctx, c, try)), client.ErrLocked)

	wait := func(ctx context.Context) error { return errOf(recipe.LockAny(ctx, c, pool)) }
	wantError(t, "a wait with a permit", timeOut(t, 200*time.Millisecond, wait), client.ErrLocked, context.DeadlineExceeded)
	awaitCallers(t, c, 2)

	mustUnlock(t, last)
	last = require.Must(recipe.LockAny(ctx, c, pool))(t)
	wantError(t, "a wait without one", timeOut(t, 200*time.Millisecond, wait), client.ErrLocked, context.DeadlineExceeded)
	for _, name := range pool.Names {
		awaitQueue(t, etcd, name, 1)
	}
	_, err := recipe.LockAny(last.Context(), c, recipe.Pool{Names: []string{last.Name()}})
	wantError(t, "its own lock alone", err, client.ErrReentrant)

	mustUnlock(t, last)
	require.Must(recipe.LockAny(context.WithoutCancel(last.Context()), c, try))(t)
}

func TestLockAnyRefusesBadPools(t *testing.T) {
	t.Parallel()
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}}) // so nothing can be written
	for want, pool := range map[string]recipe.Pool{
		"0 names":    {},
		"4097 names": {Names: devices(4097)},
		"twice":      {Names: []string{"a", "b", "a"}},
		"b#":         {Names: []string{"a", "b#"}},
		"1ms":        {Names: devices(2), MaxSilence: time.Millisecond},
		"-1s":        {Names: devices(2), MaxDuration: -time.Second},
	} {
		if _, err := recipe.LockAny(bounded(t), c, pool); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestLockAnyAdmitsInOrder(t *testing.T) {
	t.Parallel()
	cluster, names := startMember(t), devices(2)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b")}
	locktest.AwaitGrant(t, goLockAny(t, clients[0], names, 1))
	held := locktest.AwaitGrant(t, goLockAny(t, clients[0], names, 2))

	var waiting []<-chan locktest.Result[*client.Lock]
	for i := range 6 {
		waiting = append(waiting, goLockAny(t, clients[i/3], names, 3+i))
	}

	for _, next := range waiting {
		mustUnlock(t, held)
		held = locktest.AwaitGrant(t, next)
	}
}

// If the pool's locks were taken by name, callers of LockAny wait without queuing for them and without polling. A caller gets
// whichever lock is released first. If all locks are released together, every caller gets one.
func TestLockAnyWaitsForLocksTakenByName(t *testing.T) {
	t.Parallel()
	for _, size := range []int{3, 24} { // a watch for each lock, and one for all
		cluster, names := startMember(t), devices(size)
		etcd, holder := cluster.Client(t), newClient(t, cluster, "holder")
		one := mustLock(t, holder, names[size-1])
		rest := require.Must(holder.AcquireAll(bounded(t), names[:size-1], client.Options{}))(t)

		proxy := netfault.New(t, cluster.Endpoint(0))
		c := newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: time.Hour, RequestTimeout: require.Timeout})
		got := make(chan locktest.Result[*client.Lock], size)
		for range size {
			go func() {
				l, err := recipe.LockAny(t.Context(), c, recipe.Pool{Names: names})
				got <- locktest.Result[*client.Lock]{Handle: l, Err: err}
			}()
		}
		awaitCallers(t, holder, size)
		awaitSilence(t, proxy)
		awaitQueue(t, etcd, names[0], 1)

		mustUnlock(t, one)
		if l := locktest.AwaitGrant(t, got); l.Name() != one.Name() || l.Token() <= one.Token() {
			t.Errorf("got %v after %v, want the next token of that lock", l.Sequencer(), one.Sequencer())
		}
		mustUnlock(t, rest)
		for range size - 1 {
			locktest.AwaitGrant(t, got)
		}
	}
}

func TestLockAnyLosesOneLockToADeadCaller(t *testing.T) {
	t.Parallel()
	cluster, names := startMember(t), devices(3)
	c := newClient(t, cluster, "a")
	all := require.Must(c.AcquireAll(bounded(t), names, client.Options{}))(t)

	proxy := netfault.New(t, cluster.Endpoint(0))
	defer proxy.Pass()
	goLockAny(t, newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: time.Hour}), names, 1)
	awaitSilence(t, proxy) // or a request that is on its way could still take a lock
	proxy.Stall()

	mustUnlock(t, all)
	for range 2 {
		require.Must(recipe.LockAny(bounded(t), c, recipe.Pool{Names: names}))(t)
	}
	require.Must(recipe.LockAny(bounded(t), c, recipe.Pool{Names: names, Try: true}))(t) // which needs no permit
}

// A holder that hangs gives up its permit with its lock.
func TestLockAnyPassesAHolderThatHangs(t *testing.T) {
	t.Parallel()
	c, names := newClient(t, startMember(t), "a"), devices(1)

	silent := require.Must(recipe.LockAny(bounded(t), c, recipe.Pool{Names: names, MaxSilence: time.Second}))(t)
	slow := require.Must(recipe.LockAny(bounded(t), c, recipe.Pool{Names: names, MaxDuration: time.Second}))(t)
	require.Must(recipe.LockAny(bounded(t), c, recipe.Pool{Names: names}))(t)
	wantError(t, "the silent holder", silent.Err(), client.ErrOverdue)
	wantError(t, "the slow holder", slow.Err(), client.ErrOverdue)
}

func TestLockAnyExcludesEverybody(t *testing.T) {
	t.Parallel()
	cluster, pool := startMember(t), devices(3)
	users := map[string]*atomic.Int64{pool[0]: {}, pool[1]: {}, pool[2]: {}}

	var working sync.WaitGroup
	for range 3 {
		c, ctx := newClient(t, cluster, "a"), within(t, 4*require.Timeout)
		anyOne := func() (*client.Lock, error) { return recipe.LockAny(ctx, c, recipe.Pool{Names: pool}) }
		byName := func() (*client.Lock, error) { return c.Lock(ctx, pool[0]) }
		for _, lock := range []func() (*client.Lock, error){anyOne, anyOne, anyOne, byName} {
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
