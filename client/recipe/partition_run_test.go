package recipe

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
)

// A partition is avoided for avoidTime after each failure. If a call hangs, that time starts when the call returns.
func TestPartitionIsAvoidedForAWhileEachTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPartition(0, "partition")
		wantAvoided := func(when string, after time.Duration, want bool) {
			time.Sleep(after)
			if got := p.avoided(time.Now()); got != want || p.working.Load() {
				t.Errorf("%s: got avoided: %t, working: %t; want %t and false", when, got, p.working.Load(), want)
			}
		}

		for range 2 {
			p.working.Store(true)
			p.noteFailure()
			wantAvoided("soon after a failure", avoidTime-time.Second, true)
			wantAvoided("long after a failure", time.Second, false)

			hung := &call{done: make(chan struct{})}
			p.working.Store(true)
			p.noteHang(hung)
			wantAvoided("during a hang", time.Hour, true)

			close(hung.done)
			wantAvoided("soon after a hang", avoidTime-time.Second, true)
			wantAvoided("long after a hang", time.Second, false)
		}
	})
}

// A partition is taken from a worker while it waits for the lock, and then twice while its function runs.
func TestStoppedPartitionReturnsItsSlots(t *testing.T) {
	t.Parallel()
	c := locktest.NewClient(t, client.Config{Endpoints: testbed.Start(t, 1).Endpoints()})
	w := &worker{client: c, engine: core.Of(c), taking: make(chan struct{}, maxTaking)}
	p := newPartition(0, "partition")
	serve := func(ctx context.Context, want error) {
		locktest.WantError(t, "serve", w.serve(ctx, p), want)
		if len(w.taking) > 0 || len(p.turn) > 0 || p.working.Load() {
			t.Fatalf("got %d requests, %d turns, working: %t; want none", len(w.taking), len(p.turn), p.working.Load())
		}
	}

	held := locktest.MustLock(t, c, p.name)
	serve(locktest.Within(t, 200*time.Millisecond), context.DeadlineExceeded)
	locktest.MustUnlock(t, held)

	for range 2 {
		ctx, stop := context.WithCancel(locktest.Bounded(t))
		w.fn = func(context.Context, *client.Lock, int) error {
			stop()
			return nil
		}
		serve(ctx, context.Canceled)
	}
}
