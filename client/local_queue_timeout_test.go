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
	"github.com/fencelock/fencelock/internal/test/require"
)

// A goroutine that waits behind a holder is told that the lock is taken, even if the cluster is too slow to name the holder.
func TestTimeoutBehindAHolderWhileTheClusterIsSlow(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	mustLock(t, f, "orders")
	f.faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	defer f.faults.Clear()

	ctx, expireAt := withChosenDeadline(t)
	waiting := goLock(ctx, f, "orders")
	awaitInLocalQueue(t, f.Session, 1)
	expireAt(time.Now().Add(time.Minute))
	wantTimeout(t, locktest.Await(t, waiting, "the end of the wait").Err, client.ErrLocked)
}

// The lock has been released, and the commit that hands it to the next goroutine has not been answered. That goroutine
// and the one behind it time out. They blame the cluster only if the commit is overdue.
func TestTimeoutDuringAHandoff(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		silence time.Duration // from the release to the deadline
		fault   grpcfault.Match
		want    error
	}{
		"slow":                {900 * time.Millisecond, grpcfault.Any, client.ErrLocked},
		"overdue":             {time.Minute, grpcfault.Any, client.ErrUnavailable},
		"only writes overdue": {time.Minute, grpcfault.Writes, client.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFaulty(t, require.Timeout)
			held := mustLock(t, f, "orders")
			ctx, expireAt := withChosenDeadline(t)
			first, second := goLock(ctx, f, "orders"), goLock(ctx, f, "orders")
			awaitInLocalQueue(t, f.Session, 2)

			handoff := f.faults.Set(grpcfault.All, tc.fault, grpcfault.Hang)
			defer f.faults.Clear()
			released := time.Now()
			held.UnlockAsync()
			awaitIntercept(t, handoff)
			awaitInLocalQueue(t, f.Session, 1)

			expireAt(released.Add(tc.silence))
			wantTimeout(t, locktest.Await(t, first, "the end of a wait").Err, tc.want)
			wantTimeout(t, locktest.Await(t, second, "the end of a wait").Err, tc.want)
		})
	}
}

// A goroutine's claim has been put, but the answer is missing. Its error must not name that claim as the holder.
func TestTimeoutDuringAHandoffDoesNotBlameItself(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	held := mustLock(t, f, "orders")
	ctx, expireAt := withChosenDeadline(t)
	waiting := goLock(ctx, f, "orders")
	awaitInLocalQueue(t, f.Session, 1)

	f.faults.Set(grpcfault.All, claimPut("orders"), func(r grpcfault.Request) error {
		_ = r.Send()
		return grpcfault.Hang(r)
	})
	defer f.faults.Clear()
	released := time.Now()
	held.UnlockAsync()
	eventually(t, "the next claim is put", func() bool {
		claims := queueOf(t, f.etcd, "orders")
		return len(claims) == 1 && claims[0].CreateRevision > int64(held.Token())
	})

	expireAt(released)
	err := locktest.Await(t, waiting, "the end of the wait").Err
	wantTimeout(t, err, client.ErrLocked)
	if locked, ok := errors.AsType[*client.LockedError](err); ok && locked.Holder.Token != 0 {
		t.Errorf("got %v, want no holder", err)
	}
}

// Nobody has ever been seen to hold the lock, so the goroutines have waited only for the cluster.
func TestTimeoutBeforeTheFirstClaim(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	f.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Hang)
	defer f.faults.Clear()

	ctx, expire := withManualDeadline(t)
	first, second := goLock(ctx, f, "orders"), goLock(ctx, f, "orders")
	awaitInLocalQueue(t, f.Session, 1)
	expire()
	wantTimeout(t, locktest.Await(t, first, "the end of a wait").Err, client.ErrUnavailable)
	wantTimeout(t, locktest.Await(t, second, "the end of a wait").Err, client.ErrUnavailable)
}

// In an outage, a goroutine that leaves the local queue without a claim does not make the lock look busy to those behind it.
func TestTimeoutBehindAGoroutineThatGaveUp(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	outage := f.faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Hang)
	defer f.faults.Clear()

	impatient, giveUp := context.WithCancel(t.Context())
	first := goLock(impatient, f, "orders")
	awaitIntercept(t, outage)
	ctx, expireAt := withChosenDeadline(t)
	second, third := goLock(ctx, f, "orders"), goLock(ctx, f, "orders")
	awaitInLocalQueue(t, f.Session, 2)

	gaveUp := time.Now()
	giveUp()
	locktest.Await(t, first, "the end of a wait")
	awaitInLocalQueue(t, f.Session, 1)

	expireAt(gaveUp)
	wantTimeout(t, locktest.Await(t, second, "the end of a wait").Err, client.ErrUnavailable)
	wantTimeout(t, locktest.Await(t, third, "the end of a wait").Err, client.ErrUnavailable)
}

// A crowd hands a lock around, and times out together. As on a busy machine, no lookup of the holder is answered in time.
func TestCrowdThatTimesOutIsToldThatTheLockIsBusy(t *testing.T) {
	const size, handoffs = 500, 20
	f := newFaulty(t, require.Timeout)
	held := mustLock(t, f, "orders")
	lookups := f.faults.Set(grpcfault.All, func(txn *pb.TxnRequest) bool { return !grpcfault.Writes(txn) }, grpcfault.Hang)
	defer f.faults.Clear()

	ctx, expireAt := withChosenDeadline(t)
	var crowd sync.WaitGroup
	var served, refused int
	var mu sync.Mutex
	for range size {
		crowd.Go(func() {
			lock, err := f.Lock(ctx, "orders")
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				refused++
				wantTimeout(t, err, client.ErrLocked)
				return
			}

			served++
			now := time.Now()
			lock.UnlockAsync()
			if served == handoffs {
				expireAt(now)
			}
		})
	}
	awaitInLocalQueue(t, f.Session, size)
	held.UnlockAsync()
	crowd.Wait()

	if refused == 0 {
		t.Errorf("all %d callers got the lock, want most to time out", served)
	}
	if got := len(lookups.Taken()); got > size/2 {
		t.Errorf("%d callers made %d reads, want them to share their lookups", refused, got)
	}
}

// wantTimeout checks that a wait has timed out, and that its error gives one reason: ErrLocked or ErrUnavailable.
func wantTimeout(t *testing.T, err, reason error) {
	t.Helper()
	wantError(t, "a wait that timed out", err, context.DeadlineExceeded, reason)
	if errors.Is(err, client.ErrLocked) && errors.Is(err, client.ErrUnavailable) {
		t.Errorf("got %v, want only %v", err, reason)
	}
}
