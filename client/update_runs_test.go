package client_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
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
	c, etcd, ctx := newClient(t, cluster, "a"), cluster.Client(t), bounded(t)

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
		"all":  func(names []string, fn function) error { return c.UpdateAll(ctx, names, fn) },
		"held": func(names []string, fn function) error { return c.DoAll(ctx, names, updateHeld(fn)) },
		"once": func(names []string, fn function) error {
			ids++
			req := kv.Request{ID: strconv.Itoa(ids), Lock: names[0], Remember: time.Hour}
			return errOf(c.UpdateOnce(ctx, names, req, func(ctx context.Context, txs kv.Txs) ([]byte, error) { return nil, fn(ctx, txs) }))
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
			check("right after a release", old)
			require.Must(etcd.Delete(ctx, "fencelock/fence/"+old))(t)
			check("after the fence's removal", old)
		}
	}
}

func updateHeld(fn func(context.Context, kv.Txs) error) func(context.Context, client.LockSet) error {
	return func(ctx context.Context, held client.LockSet) error { return held.Update(ctx, fn) }
}

// The first read waits for a holder, and sees what it has written.
func TestFirstReadWaitsForTheHolder(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: time.Minute})
	holder := mustLock(t, newClient(t, cluster, "b"), "orders")
	require.NoError(t, holder.KV().Update(t.Context(), increment))

	runs, done := 0, make(chan error, 1)
	go func() {
		done <- c.Update(bounded(t), "orders", func(ctx context.Context, tx kv.Tx) error {
			runs++
			return increment(ctx, tx)
		})
	}()
	awaitQueue(t, etcd, "orders", 2)
	require.NoError(t, holder.KV().Update(t.Context(), increment))
	mustUnlock(t, holder)

	require.NoError(t, locktest.Await(t, done, "the update"))
	if got := readCount(t, etcd, "orders"); got != 3 || runs != 1 {
		t.Errorf("counted %d after %d runs, want 3 after one", got, runs)
	}
}

// The function has a mutex during its first read, and the lock's holder needs that mutex before it can release the lock.
func TestFirstReadDoesNotDeadlock(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: time.Second})
	holder := mustLock(t, newClient(t, cluster, "b"), "orders")

	var mu sync.Mutex
	done := make(chan error, 1)
	go func() {
		done <- c.Update(bounded(t), "orders", func(ctx context.Context, tx kv.Tx) error {
			mu.Lock()
			defer mu.Unlock()
			go func() {
				mu.Lock()
				defer mu.Unlock()
				holder.UnlockAsync()
			}()
			return increment(ctx, tx)
		})
	}()

	require.NoError(t, locktest.Await(t, done, "the update"))
	if got := readCount(t, etcd, "orders"); got != 1 {
		t.Errorf("counted %d, want 1", got)
	}
}

// The update says why its first read did not get the lock, whatever the function makes of that read's error.
func TestFirstReadThatGetsNoLock(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: time.Minute})
	holder := mustLock(t, newClient(t, cluster, "b"), "orders")

	done := make(chan error, 1)
	go func() {
		done <- c.Update(bounded(t), "orders", func(_ context.Context, tx kv.Tx) error { return fmt.Errorf("%v", errOf(tx.Get("n"))) })
	}()
	awaitQueue(t, etcd, "orders", 2)
	for _, claim := range queueOf(t, etcd, "orders") {
		if claim.CreateRevision != int64(holder.Token()) {
			require.Must(etcd.Delete(t.Context(), string(claim.Key)))(t)
		}
	}
	mustUnlock(t, holder)
	wantError(t, "Update", locktest.Await(t, done, "the update"), client.ErrLost)
}

// A read that the function has left behind stops waiting, and leaves no claim.
func TestAbandonedFirstRead(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), RequestTimeout: time.Hour})
	mustLock(t, newClient(t, cluster, "b"), "orders")

	read := make(chan error, 1)
	require.NoError(t, c.Update(bounded(t), "orders", func(_ context.Context, tx kv.Tx) error {
		go func() { read <- errOf(tx.Get("n")) }()
		awaitQueue(t, etcd, "orders", 2)
		return nil
	}))
	if err := locktest.Await(t, read, "the read"); err == nil {
		t.Error("the read has passed the holder")
	}
	awaitQueue(t, etcd, "orders", 1)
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
