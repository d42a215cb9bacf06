//go:build long

package client_test

import (
	"context"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/client"
)

// Many goroutines of a client keep taking and releasing permits. A try for a permit, or for a lock with the same
// name, waits only for the releases that began before it, so it does not starve.
func TestTryBesideABusySemaphore(t *testing.T) {
	t.Parallel()
	c := newClient(t, startMember(t), "busy")
	s := c.Semaphore("x", 100)

	ctx, stop := context.WithCancel(t.Context())
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	for range 30 {
		mustUnlock(t, mustTakePermit(t, s))
		work.Go(func() {
			for ctx.Err() == nil {
				if p, err := s.Acquire(ctx, client.Options{}); err == nil {
					_ = p.Unlock(ctx)
				}
			}
		})
	}

	for range 3 {
		p, err := s.Acquire(t.Context(), client.Options{Try: true})
		if err != nil {
			t.Fatalf("a try: %v", err)
		}
		mustUnlock(t, p)
		l, err := c.TryLock(t.Context(), "x")
		if err != nil {
			t.Fatalf("TryLock: %v", err)
		}
		mustUnlock(t, l)
	}
}
