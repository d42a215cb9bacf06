package lease

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	testTTL  = 15 * time.Second
	allSlots = maxBatches * maxBatch
)

// newRenewerWith returns a Renewer whose renewals all end with the result of answer.
func newRenewerWith(t *testing.T, answer func(context.Context) error) *Renewer {
	r := newTestRenewer(&bubbleClock{origin: time.Now()}, func(ctx context.Context, ids []clientv3.LeaseID) []renewal {
		return slices.Repeat([]renewal{{testTTL, answer(ctx)}}, len(ids))
	})
	t.Cleanup(r.Wait)
	return r
}

// startLease keeps a lease that was just granted.
func startLease(t *testing.T, r *Renewer, ttl time.Duration) *Lease {
	k := r.Keep(&Ref{TTL: ttl, sent: r.clock.Now()}, func(error) {})
	k.Start()
	t.Cleanup(func() { k.End(context.Canceled) })
	return k
}

// The Renewer stops with its last lease, and starts again with the next.
func TestRenewerStartsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRenewerWith(t, context.Context.Err)
		for i := range 3 {
			k := startLease(t, r, testTTL)
			time.Sleep(2 * testTTL)
			if err := k.Err(); err != nil {
				t.Fatalf("lease %d: got %v, want it to last", i, err)
			}

			k.End(context.Canceled)
			ended := time.Now()
			r.Wait()
			if got := time.Since(ended); got > 0 {
				t.Errorf("the Renewer stopped %v after lease %d, want it to stop at once", got, i)
			}
		}
	})
}

// A batch of two returns both its slots, however it fails, and even if leases end while it waits for them.
func TestBatchReturnsAllItsSlots(t *testing.T) {
	for name, test := range map[string]struct {
		answer func(context.Context) error
		ended  int
	}{
		"refused":         {answer: func(context.Context) error { return rpctypes.ErrPermissionDenied }},
		"gone":            {answer: func(context.Context) error { return ErrGone }},
		"unanswered":      {answer: func(ctx context.Context) error { return require.ErrOf(silence(ctx, 0)) }},
		"one lease ends":  {answer: context.Context.Err, ended: 1},
		"both leases end": {answer: context.Context.Err, ended: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRenewerWith(t, test.answer)
			startLease(t, r, time.Hour) // This lease keeps the Renewer running.
			batch := []*Lease{startLease(t, r, testTTL), startLease(t, r, testTTL)}

			require.NoError(t, r.slots.Acquire(t.Context(), allSlots))
			time.Sleep(testTTL / 2)
			for _, k := range batch[:test.ended] {
				k.End(context.Canceled)
			}
			r.slots.Release(allSlots)

			time.Sleep(testTTL)
			synctest.Wait()
			free := 0
			for r.slots.TryAcquire(1) {
				free++
			}
			if free != allSlots {
				t.Errorf("%s: got %d free slots, want %d", name, free, allSlots)
			}
		})
	}
}

// A waiter's successful renewals give it no deadline, so it outlasts a later outage. Stopping it ends its last renewal.
func TestWaiterIsRenewedUntilItStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var hanging atomic.Int64
		r := newRenewerWith(t, func(ctx context.Context) error {
			if age := time.Since(began); age < 4*testTTL {
				return errIf(age > testTTL, rpctypes.ErrNoLeader)
			}
			hanging.Add(1)
			defer hanging.Add(-1)
			return require.ErrOf(silence(ctx, 0))
		})
		stop := r.KeepForWaiter(t.Context(), &Ref{TTL: testTTL})

		time.Sleep(5 * testTTL)
		if got := hanging.Load(); got != 1 {
			t.Errorf("after the outage: got %d renewals under way, want 1", got)
		}

		stop()
		time.Sleep(testTTL)
		if got := hanging.Load(); got != 0 {
			t.Errorf("after the stop: got %d renewals under way, want none", got)
		}
	})
}
