package client_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func goShared(c locker, name string) <-chan locktest.Result[*client.SharedLock] {
	return locktest.Go(func() (*client.SharedLock, error) {
		return c.AcquireShared(context.Background(), name, client.Options{})
	})
}

func mustShare(t testing.TB, c locker, name string) *client.SharedLock {
	t.Helper()
	return locktest.AwaitGrant(t, goShared(c, name))
}

// With a context that carries the shared lock, a caller would wait for itself, or for a
// writer that waits for it.
func TestSharedLockDoesNotReenter(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c := newClient(t, cluster, "a")
	l := mustShare(t, c, "orders")
	if seq, ok := fencing.FromContext(l.Context(), "orders"); ok {
		t.Errorf("its context carries the sequencer %v, want none", seq)
	}

	bound, cancel := l.Bind(t.Context())
	defer cancel()
	for what, ctx := range map[string]context.Context{"its context": l.Context(), "a bound one": bound} {
		wantError(t, "AcquireShared with "+what, errOf(c.AcquireShared(ctx, "orders", client.Options{})), client.ErrReentrant)
		wantError(t, "Lock with "+what, errOf(c.Lock(ctx, "orders")), client.ErrReentrant)
		wantError(t, "a try of several locks with "+what,
			errOf(c.AcquireAll(ctx, []string{"other", "orders"}, client.Options{Try: true})), client.ErrReentrant)
		mustUnlock(t, require.Must(c.Lock(ctx, "other"))(t))
	}
	mustUnlock(t, l)
}

// The last exclusive claim is hundreds of shared claims ahead, so the waiter has to read
// more than one page.
func TestSharedWaiterFindsAWriterFarAhead(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "waiter")

	for _, between := range []int{99, 100, 101, 199, 200, 350} {
		t.Run(fmt.Sprint(between), func(t *testing.T) {
			name := fmt.Sprint("far/", between)
			lease := newLease(t, etcd)
			putClaim(t, etcd, lease, name, 0, keys.ClaimValue{Claimant: keys.Claimant{Owner: "writer"}})
			writer := string(queueOf(t, etcd, name)[0].Key)
			for i := range between {
				putClaim(t, etcd, lease, name, i+1, keys.ClaimValue{Mode: keys.Shared})
			}

			waiting := goShared(c, name)
			awaitQueue(t, etcd, name, between+2)
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			_, err := c.AcquireShared(ctx, name, client.Options{})
			wantError(t, "a second reader", err, context.DeadlineExceeded)
			locktest.WantWaiting(t, waiting, "a reader far behind a writer")

			if _, err := etcd.Delete(t.Context(), writer); err != nil {
				t.Fatal(err)
			}
			mustUnlock(t, locktest.AwaitGrant(t, waiting))
		})
	}
}

// If there are only shared claims ahead, a reader does not wait, no matter how many there
// are.
func TestSharedClaimBehindManySharedOnesHolds(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	lease := newLease(t, etcd)
	for i := range 250 {
		putClaim(t, etcd, lease, "orders", i, keys.ClaimValue{Mode: keys.Shared})
	}

	c := newClient(t, cluster, "a")
	mustUnlock(t, mustShare(t, c, "orders"))
	mustUnlock(t, require.Must(c.AcquireShared(t.Context(), "orders", client.Options{Try: true}))(t))
}

// startSharedWaiter calls AcquireShared in a goroutine and returns when its claim is the n-th.
func startSharedWaiter(t testing.TB, etcd *clientv3.Client, c locker, n int) <-chan locktest.Result[*client.SharedLock] {
	t.Helper()
	waiting := goShared(c, "orders")
	awaitQueue(t, etcd, "orders", n)
	return waiting
}

// The claims of etcd's own mutex are exclusive, so they wait for readers, and readers wait for them.
func TestForeignMutexExcludesSharedLocks(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	c := newClient(t, cluster, "ours")
	mutex := foreignMutex(t, etcd, "orders")

	require.NoError(t, mutex.Lock(t.Context()))
	_, err := c.AcquireShared(t.Context(), "orders", client.Options{Try: true})
	wantError(t, "AcquireShared with Try", err, client.ErrLocked)
	reader := startSharedWaiter(t, etcd, c, 2)
	locktest.WantWaiting(t, reader, "a reader behind a foreign mutex")

	require.NoError(t, mutex.Unlock(t.Context()))
	held := locktest.AwaitGrant(t, reader)

	foreign := goForeign(mutex)
	awaitQueue(t, etcd, "orders", 2)
	late := startSharedWaiter(t, etcd, c, 3)
	locktest.WantWaiting(t, late, "a reader behind a waiting foreign mutex")

	mustUnlock(t, held)
	require.NoError(t, locktest.Await(t, foreign, "the foreign mutex"))
	require.NoError(t, mutex.Unlock(t.Context()))
	mustUnlock(t, locktest.AwaitGrant(t, late))
}
