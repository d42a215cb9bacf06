package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// Until its deletion is answered, a claim is still a key of the lease.
func TestClaimCountsUntilItsDeletionIsAnswered(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	l := mustLock(t, f, "orders")

	during := make(chan int, 1)
	unlocked := make(chan struct{})
	f.faults.Set(1, claimDelete("orders"), grpcfault.Before(func(grpcfault.Request) {
		<-unlocked
		during <- f.Usage().Claims
	}))
	l.UnlockAsync()
	close(unlocked)

	if got := <-during; got != 1 {
		t.Errorf("got %d claims while the deletion is under way, want 1", got)
	}
	eventually(t, "the claim no longer counts", func() bool { return f.Usage().Claims == 0 })
}

// An update without a lock has no claim that would keep its session open.
func TestRetiredSessionWaitsForAnUpdateWithoutALock(t *testing.T) {
	t.Parallel()
	s := newSession(t, newClient(t, startMember(t), "holder"), time.Minute)
	write := func(_ context.Context, tx kv.Tx) error { return tx.Put("k", []byte("v")) }
	require.NoError(t, s.Update(bounded(t), "orders", write)) // only a lock's first update has to take it

	last := mustLock(t, s, "other")
	s.Retire()
	require.NoError(t, s.Update(bounded(t), "orders", func(ctx context.Context, tx kv.Tx) error {
		mustUnlock(t, last)
		if wait.For(s.Done(), 100*time.Millisecond) {
			t.Error("the session has ended, want it to wait for the update")
		}
		return write(ctx, tx)
	}))
	locktest.Await(t, s.Done(), "the end of the session")
}

// The commit of an update releases its lock, and so closes a retired session. That must not hide that the lock was broken.
func TestUpdateOfABrokenLockInARetiredSession(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "holder")
	s := newSession(t, c, time.Minute)

	err := s.Update(bounded(t), "orders", func(_ context.Context, tx kv.Tx) error {
		require.NoError(t, errOf(tx.Get("k"))) // there is no fence, so this takes the lock
		info, err := c.Inspect(bounded(t), "orders")
		require.NoError(t, err)
		s.Retire()
		mustBreak(t, c, "orders", info.Holders[0].Token)
		return tx.Put("k", []byte("v"))
	})
	if _, broken := errors.AsType[*fencing.BrokenError](err); !broken || !errors.Is(err, client.ErrLost) {
		t.Errorf("got %v, want ErrLost and a BrokenError", err)
	}
	locktest.Await(t, s.Done(), "the end of the session")
}
