package client_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// With nobody else around, the function runs once, whatever the state of its locks and however it reads.
func TestUpdateRunsOnce(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, etcd := newClient(t, cluster, "a"), cluster.Client(t)

	reads := map[string]func(kv.Tx) error{
		"blind": func(kv.Tx) error { return nil },
		"get":   func(tx kv.Tx) error { return errOf(tx.Get("n")) },
		"list":  func(tx kv.Tx) error { return errOf(tx.List("")) },
		"parallel": func(tx kv.Tx) error {
			errs := make([]error, 8)
			var reading sync.WaitGroup
			for i := range errs {
				reading.Go(func() { _, errs[i] = tx.Get(strconv.Itoa(i)) })
			}
			reading.Wait()
			return errors.Join(errs...)
		},
	}

	type function = func(context.Context, kv.Txs) error
	ids := 0
	calls := map[string]func([]string, function) error{
		"all":  func(names []string, fn function) error { return c.UpdateAll(bounded(t), names, fn) },
		"held": func(names []string, fn function) error { return c.DoAll(bounded(t), names, updateHeld(fn)) },
		"once": func(names []string, fn function) error {
			ids++
			req := kv.Request{ID: strconv.Itoa(ids), Lock: names[0], Remember: time.Hour}
			once := func(ctx context.Context, txs kv.Txs) ([]byte, error) { return nil, fn(ctx, txs) }
			return errOf(c.UpdateOnce(bounded(t), names, req, once))
		},
	}

	for callName, call := range calls {
		for readName, read := range reads {
			old, fresh := callName+"/"+readName, callName+"/"+readName+"-new"
			updates := 0
			check := func(state string, names ...string) {
				updates++
				runs := 0
				err := call(names, func(_ context.Context, txs kv.Txs) error {
					runs++
					return errors.Join(txs.Of(old).Put("n", []byte(strconv.Itoa(updates))), read(txs.Of(old)), txs.Of(old).Put("m", nil))
				})
				if got := readCount(t, etcd, old); err != nil || runs != 1 || got != updates {
					t.Errorf("%s, %s: got %v and %d after %d runs, want %d after one", old, state, err, got, runs, updates)
				}
			}

			check("the first update", old)
			check("right after another", old)
			check("beside a new lock", old, fresh)
			mustLock(t, c, old).UnlockAsync()
			check("right after UnlockAsync", old)
			mustUnlock(t, mustLock(t, c, old))
			check("right after Unlock", old)
			require.NoError(t, c.Do(bounded(t), old, func(context.Context, *client.Lock) error { return nil }))
			check("right after Do", old)
			mustLock(t, c, fresh+"er").UnlockAsync()
			check("right after the release of a new lock", old, fresh+"er")
			require.Must(etcd.Delete(bounded(t), "fencelock/fence/"+old))(t)
			check("after the fence's removal", old)
		}
	}
}

func updateHeld(fn func(context.Context, kv.Txs) error) func(context.Context, client.LockSet) error {
	return func(ctx context.Context, held client.LockSet) error { return held.Update(ctx, fn) }
}

// The function borrows the only permit of a pool, which the lock's holder needs before it can release the lock. So the update
// must wait outside the function, whether or not the lock has a fence.
func TestUpdateWaitsWithoutItsPermit(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, other := cluster.Client(t), newClient(t, cluster, "b")
	observer := &attemptCounter{}
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Observer: observer})
	require.NoError(t, other.Update(bounded(t), "written", increment))

	for name, want := range map[string]int{"new": 1, "written": 2} {
		observer.attempts.Store(0)
		holder := mustLock(t, other, name)
		pool, runs, done := make(chan struct{}, 1), 0, make(chan error, 1)
		go func() {
			done <- c.Update(bounded(t), name, func(ctx context.Context, tx kv.Tx) error {
				runs++
				pool <- struct{}{}
				defer func() { <-pool }()
				return increment(ctx, tx)
			})
		}()

		awaitQueue(t, etcd, name, 2)
		if len(pool) > 0 {
			t.Errorf("%s: the update waits with the permit", name)
		}
		mustUnlock(t, holder)
		require.NoError(t, locktest.Await(t, done, "the update"))
		if got, attempts := readCount(t, etcd, name), observer.attempts.Load(); got != want || runs != 2 || attempts != 1 {
			t.Errorf("%s: counted %d after %d runs and %d attempts to lock, want %d after 2 and 1", name, got, runs, attempts, want)
		}
	}
}

// attemptCounter counts the attempts to take a lock, and calls before at the start of each.
type attemptCounter struct {
	client.Observers
	attempts atomic.Int32
	before   func(attempt int32)
}

func (o *attemptCounter) Acquiring(context.Context, string) {
	if attempt := o.attempts.Add(1); o.before != nil {
		o.before(attempt)
	}
}

// Somebody takes the second of two new locks just after the first read. That read keeps neither, and fails without waiting.
func TestFirstReadOnlyTries(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd, other := cluster.Client(t), newClient(t, cluster, "b")

	var holder *client.Lock
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Observer: &attemptCounter{before: func(attempt int32) {
		if attempt == 1 {
			holder = mustLock(t, other, "b")
		}
	}}})

	runs := 0
	require.NoError(t, c.UpdateAll(bounded(t), []string{"a", "b"}, func(ctx context.Context, txs kv.Txs) error {
		runs++
		err := increment(ctx, txs.Of("a"))
		if runs == 1 {
			awaitQueue(t, etcd, "a", 0)
			mustUnlock(t, holder)
		}
		return err
	}))
	if got := readCount(t, etcd, "a"); got != 1 || runs != 2 {
		t.Errorf("counted %d after %d runs, want 1 after 2", got, runs)
	}
}

// Once the first read has taken the locks, the function's context ends with any of them, and a panic releases them.
func TestLocksOfAFirstRead(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, etcd := newClient(t, cluster, "a"), cluster.Client(t)

	err := c.UpdateAll(bounded(t), []string{"a", "b"}, func(ctx context.Context, txs kv.Txs) error {
		require.NoError(t, increment(ctx, txs.Of("a")))
		require.Must(etcd.Delete(ctx, string(queueOf(t, etcd, "b")[0].Key)))(t)
		<-ctx.Done()
		wantError(t, "the context's cause", context.Cause(ctx), client.ErrLost)
		return nil
	})
	wantError(t, "UpdateAll", err, client.ErrLost)
	if got := readCount(t, etcd, "a"); got != 0 {
		t.Errorf("counted %d, want nothing written", got)
	}

	func() {
		defer func() { _ = recover() }()
		_ = c.Update(bounded(t), "a", func(ctx context.Context, tx kv.Tx) error { panic(increment(ctx, tx) == nil) })
	}()
	awaitQueue(t, etcd, "a", 0)
}
