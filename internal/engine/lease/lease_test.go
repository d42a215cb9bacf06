package lease

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// bubbleClock follows the bubble's time, and can run ahead of it: timers stop while a
// machine is suspended, but the clock does not.
type bubbleClock struct {
	origin time.Time
	ahead  atomic.Int64
}

func (c *bubbleClock) Now() time.Duration {
	return time.Since(c.origin) + time.Duration(c.ahead.Load())
}

// suspend advances the clock, but not the timers.
func (c *bubbleClock) suspend(d time.Duration) { c.ahead.Add(int64(d)) }

// attemptAt is a renewal that the Lease has requested.
type attemptAt struct{ sent, timeout time.Duration }

// testLease is a Lease in a bubble, with renewals that the test answers.
type testLease struct {
	*Lease
	clock  *bubbleClock
	answer func(ctx context.Context, n int) (time.Duration, error) // n counts from 0

	mu       sync.Mutex
	attempts []attemptAt
	ends     []error // the arguments of each call to onEnd
	endedAt  time.Duration
}

// startTestLease starts a Lease whose lease was granted at once.
func startTestLease(t *testing.T, ttl time.Duration, answer func(ctx context.Context, n int) (time.Duration, error)) *testLease {
	t.Helper()
	l := &testLease{clock: &bubbleClock{origin: time.Now()}, answer: answer}
	r := newTestRenewer(l.clock, func(ctx context.Context, _ []clientv3.LeaseID) []renewal {
		ttl, err := l.renewOnce(ctx)
		return []renewal{{ttl, err}}
	})

	l.Lease = r.Keep(&Ref{TTL: ttl}, l.onEnded)
	l.Start()
	t.Cleanup(func() {
		l.End(errors.New("the test is over"))
		r.Wait()
	})
	return l
}

func newTestRenewer(clock Clock, renew func(context.Context, []clientv3.LeaseID) []renewal) *Renewer {
	r := NewRenewer(nil, clock, func(time.Duration, error) {})
	r.renew = func(ctx context.Context, ids []clientv3.LeaseID, _ time.Duration) []renewal { return renew(ctx, ids) }
	return r
}

func (l *testLease) renewOnce(ctx context.Context) (time.Duration, error) {
	end, _ := ctx.Deadline()
	l.mu.Lock()
	n := len(l.attempts)
	l.attempts = append(l.attempts, attemptAt{l.clock.Now(), time.Until(end)})
	l.mu.Unlock()
	return l.answer(ctx, n)
}

func (l *testLease) onEnded(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ends = append(l.ends, cause)
	l.endedAt = l.clock.Now()
}

func (l *testLease) asked() []attemptAt {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.attempts)
}

// awaitLoss waits for the Lease's end, which must be a loss, and returns its time.
func (l *testLease) awaitLoss(t *testing.T) time.Duration {
	t.Helper()
	<-l.done
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.ends) != 1 || !errors.Is(l.ends[0], ErrLost) {
		t.Errorf("onEnd was called with %v, want one ErrLost", l.ends)
	}
	return l.endedAt
}

// silence answers like a member that hangs.
func silence(ctx context.Context, _ int) (time.Duration, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

// A slow reply must not extend the time for which the lease is trusted.
func TestDeadlineCountsFromTheSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 12*time.Second, func(ctx context.Context, n int) (time.Duration, error) {
			if n > 0 {
				return silence(ctx, n)
			}
			time.Sleep(2 * time.Second)
			return 12 * time.Second, nil
		})
		if got, want := l.awaitLoss(t), 14800*time.Millisecond; got != want { // sent at 4 s, + 12 s − 10 %
			t.Errorf("lost at %v, want %v", got, want)
		}
	})
}

// The error distinguishes renewals that were refused from renewals that got no answer,
// because waiting does not help if they are refused.
func TestRefusedRenewalsAreTold(t *testing.T) {
	for name, c := range map[string]struct {
		answer  func(n int) error
		refused bool
	}{
		"refused":                     {func(int) error { return rpctypes.ErrPermissionDenied }, true},
		"refused, then no answer":     {func(n int) error { return errIf(n < 3, rpctypes.ErrUserEmpty) }, true},
		"refused once, then accepted": {func(n int) error { return errIf(n == 0, rpctypes.ErrUserEmpty) }, false},
		"never answered":              {func(int) error { return context.DeadlineExceeded }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := startTestLease(t, 9*time.Second, func(ctx context.Context, n int) (time.Duration, error) {
				if err := c.answer(n); err != nil {
					return 0, err
				}
				if n == 1 {
					return 9 * time.Second, nil
				}
				return silence(ctx, n)
			})

			l.awaitLoss(t)
			err := l.Err()
			if got := strings.Contains(err.Error(), "refused to renew"); got != c.refused || !errors.Is(err, ErrDeadline) {
				t.Errorf("%s: got %v, want ErrDeadline, a refusal told of: %t", name, err, c.refused)
			}
		})
	}
}

func errIf(yes bool, err error) error {
	if yes {
		return err
	}
	return nil
}

func TestTTLGrantedByARenewalCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 9*time.Second, func(ctx context.Context, n int) (time.Duration, error) {
			if n > 0 {
				return silence(ctx, n)
			}
			return 20 * time.Second, nil
		})
		if got, want := l.awaitLoss(t), 21*time.Second; got != want { // sent at 3 s, + 20 s − 10 %
			t.Errorf("lost at %v, want %v", got, want)
		}
	})
}

func TestMarginIsATenthAndAtLeastHalfASecond(t *testing.T) {
	for ttl, want := range map[time.Duration]time.Duration{
		1 * time.Second:  500 * time.Millisecond,
		2 * time.Second:  1500 * time.Millisecond,
		5 * time.Second:  4500 * time.Millisecond,
		15 * time.Second: 13500 * time.Millisecond,
		60 * time.Second: 54 * time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := startTestLease(t, ttl, silence).awaitLoss(t); got != want {
				t.Errorf("TTL %v: lost at %v, want %v", ttl, got, want)
			}
		})
	}
}

func TestThreeRenewalsPerTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, ttls = 9 * time.Second, 1000
		l := startTestLease(t, ttl, func(context.Context, int) (time.Duration, error) { return ttl, nil })
		time.Sleep(ttls*ttl + time.Second)

		attempts := l.asked()
		if got, want := len(attempts), 3*ttls; got != want {
			t.Errorf("%d renewals in %d TTLs, want %d", got, ttls, want)
		}
		for i, a := range attempts {
			if want := time.Duration(i+1) * ttl / 3; a.sent != want {
				t.Fatalf("renewal %d was sent at %v, want %v", i, a.sent, want)
			}
		}
		if err := l.Err(); err != nil {
			t.Errorf("after %d TTLs: got %v, want a lease that lasts", ttls, err)
		}
	})
}

// If all members are slow, a renewal succeeds only if the client keeps waiting for it.
func TestSlowRenewalIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 15 * time.Second
		l := startTestLease(t, ttl, func(ctx context.Context, _ int) (time.Duration, error) {
			select {
			case <-time.After(6 * time.Second):
				return ttl, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		})

		time.Sleep(10 * ttl)
		if err := l.Err(); err != nil {
			t.Errorf("got %v, want the lease to be kept", err)
		}
	})
}

// Renewals that are refused together are retried with backoff and jitter, until just before the deadline.
func TestRefusedRenewalsBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leases, ttl, deadline = 20, 15 * time.Second, 13500 * time.Millisecond
		var all []*testLease
		for range leases {
			refuse := func(context.Context, int) (time.Duration, error) { return 0, rpctypes.ErrPermissionDenied }
			all = append(all, startTestLease(t, ttl, refuse))
		}

		fifth := map[time.Duration]bool{}
		for _, l := range all {
			if got := l.awaitLoss(t); got != deadline {
				t.Errorf("lost at %v, want %v", got, deadline)
			}

			attempts := l.asked()
			if n := len(attempts); n < 10 || n > 25 {
				t.Fatalf("%d attempts, want 10 to 25", n)
			}
			first := attempts[1].sent - ttl/3
			last := deadline - attempts[len(attempts)-1].sent
			if first > 2*minRenewPause || last > minRenewPause {
				t.Errorf("the first retry came after %v, and the last %v before the deadline, want about %v", first, last, minRenewPause)
			}
			fifth[attempts[4].sent] = true
		}

		if len(fifth) < leases/2 {
			t.Errorf("the fifth attempts of %d leases came at %d moments, want them spread", leases, len(fifth))
		}
	})
}

func TestSuccessAfterErrorsKeepsTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		accepted := time.Now().Add(2400 * time.Millisecond) // 0.1 s before the deadline
		l := startTestLease(t, 3*time.Second, func(context.Context, int) (time.Duration, error) {
			return 3 * time.Second, errIf(time.Now().Before(accepted), errors.New("refused"))
		})
		time.Sleep(time.Hour)
		if err := l.Err(); err != nil {
			t.Errorf("an hour later: got %v, want a lease that lasts", err)
		}
	})
}

// The deadline ends the only Lease, and with it the Renewer, before the renewal has returned.
func TestRenewalThatMissesTheDeadlineIsObserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRenewer(&bubbleClock{origin: time.Now()}, func(ctx context.Context, _ []clientv3.LeaseID) []renewal {
			<-ctx.Done()
			time.Sleep(time.Millisecond)
			return []renewal{{err: ctx.Err()}}
		})
		var observed []error
		r.observe = func(_ time.Duration, err error) { observed = append(observed, err) }

		r.Keep(&Ref{TTL: 3 * time.Second}, func(error) {}).Start()
		r.Wait()
		if len(observed) != 1 || observed[0] == nil {
			t.Errorf("observed %v, want one failure", observed)
		}
	})
}

func TestLeaseGoneEndsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 15*time.Second, func(context.Context, int) (time.Duration, error) { return 0, ErrGone })
		if got, want := l.awaitLoss(t), 5*time.Second; got != want {
			t.Errorf("lost at %v, want at the first renewal, %v", got, want)
		}
		if err := l.Err(); !errors.Is(err, ErrGone) {
			t.Errorf("got %v, want the reason in it: %v", err, ErrGone)
		}
	})
}

func TestLateReplyRevivesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 3*time.Second, func(context.Context, int) (time.Duration, error) {
			time.Sleep(time.Minute) // ignores its context, too
			return time.Hour, nil
		})
		if got, want := l.awaitLoss(t), 2500*time.Millisecond; got != want {
			t.Errorf("lost at %v, want %v", got, want)
		}

		before := l.Err()
		l.renewer.Wait()
		if got := l.Err(); got != before || l.Left() > 0 {
			t.Errorf("after the late reply: got %v with %v left, want %v and nothing", got, l.Left(), before)
		}
	})
}

// The clock keeps running while the machine is suspended, but timers stop.
func TestSuspendIsNoticed(t *testing.T) {
	const ttl = 15 * time.Second
	renewing := func(context.Context, int) (time.Duration, error) { return ttl, nil }

	t.Run("by itself", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := startTestLease(t, ttl, renewing)
			time.Sleep(time.Second)
			woke := time.Now()
			l.clock.suspend(3 * ttl)
			<-l.done
			if got := time.Since(woke); got > clockPoll {
				t.Errorf("loss was noticed %v after waking, want at most %v", got, clockPoll)
			}
			l.awaitLoss(t)
		})
	})

	t.Run("by the first question", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := startTestLease(t, ttl, renewing)
			time.Sleep(time.Second)
			l.clock.suspend(3 * ttl)
			if err := l.Err(); !errors.Is(err, ErrLost) {
				t.Errorf("got %v, want ErrLost", err)
			}
		})
	})

	t.Run("in the middle of a renewal", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := startTestLease(t, ttl, silence)
			time.Sleep(ttl/3 + 100*time.Millisecond)
			woke := time.Now()
			l.clock.suspend(3 * ttl)
			l.renewer.Wait()
			if got := time.Since(woke); got > clockPoll {
				t.Errorf("it ended %v after waking, want at most %v", got, clockPoll)
			}
		})
	})

	t.Run("a short one brings the renewal forward", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := startTestLease(t, ttl, renewing)
			time.Sleep(time.Second)
			l.clock.suspend(10 * time.Second)
			time.Sleep(clockPoll)
			synctest.Wait()
			if got := len(l.asked()); got != 1 || l.Err() != nil {
				t.Errorf("%v after waking: %d renewals, %v, want one and nil", clockPoll, got, l.Err())
			}
		})
	})
}

func TestRenewNowDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 15*time.Second, func(context.Context, int) (time.Duration, error) { return 0, ErrGone })
		time.Sleep(time.Second)
		l.RenewNow()
		l.RenewNow() // does not block while another request is pending
		if got, want := l.awaitLoss(t), time.Second; got != want {
			t.Errorf("lost at %v, want %v", got, want)
		}
	})
}

func TestTheFirstEndIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startTestLease(t, 15*time.Second, silence)
		first := errors.New("first")
		l.End(first)

		var later sync.WaitGroup
		for range 10 {
			later.Go(func() { l.End(errors.New("later")) })
		}
		later.Wait()
		time.Sleep(time.Hour)
		<-l.done

		if got := l.Err(); got != first {
			t.Errorf("got %v, want %v", got, first)
		}
		if len(l.ends) != 1 || l.ends[0] != first {
			t.Errorf("onEnd was called with %v, want once with %v", l.ends, first)
		}
		if len(l.asked()) != 0 {
			t.Errorf("%d renewals after the end, want none", len(l.asked()))
		}
	})
}

// When done is closed, all effects of the end are already visible.
func TestOnEndComesBeforeDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestRenewer(&bubbleClock{origin: time.Now()}, nil).Keep(&Ref{TTL: time.Minute}, nil)
		l.onEnd = func(error) {
			select {
			case <-l.done:
				t.Error("done was closed before onEnd returned")
			case <-time.After(time.Second):
			}
		}

		l.End(errors.New("over"))
		<-l.done
	})
}

// Leases that were granted one after the other are renewed in few batches, each three times per TTL.
func TestRenewalsAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leases, ttl, ttls = 1000, 15 * time.Second, 10
		var batches, renewals atomic.Int64
		clock := &bubbleClock{origin: time.Now()}
		r := newTestRenewer(clock, func(_ context.Context, ids []clientv3.LeaseID) []renewal {
			batches.Add(1)
			renewals.Add(int64(len(ids)))
			return slices.Repeat([]renewal{{ttl: ttl}}, len(ids))
		})
		defer r.Wait()

		for i := range leases {
			l := r.Keep(&Ref{ID: clientv3.LeaseID(i), TTL: ttl, sent: clock.Now()}, func(cause error) {
				if errors.Is(cause, ErrLost) {
					t.Errorf("lease %d: %v", i, cause)
				}
			})
			l.Start()
			defer l.End(errors.New("the test is over"))
			time.Sleep(ttl / 3 / leases)
		}

		time.Sleep(ttls * ttl)
		if got, want := renewals.Load(), int64(3*ttls*leases); got < want || got > want+leases {
			t.Errorf("%d renewals, want %d", got, want)
		}
		if got, want := batches.Load(), int64(3*ttls*12); got > want {
			t.Errorf("%d batches, want at most %d", got, want)
		}
	})
}

// The reply is the first thing that happens after the machine has woken up.
func TestReplyAfterASuspendRevivesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		suspend := make(chan *bubbleClock, 1)
		l := startTestLease(t, 3*time.Second, func(context.Context, int) (time.Duration, error) {
			(<-suspend).suspend(time.Minute)
			return time.Hour, nil
		})

		time.Sleep(time.Second + clockPoll/2)
		suspend <- l.clock
		synctest.Wait()
		if err := l.Err(); !errors.Is(err, ErrDeadline) {
			t.Errorf("got %v, want %v", err, ErrDeadline)
		}
	})
}

// A renewal that is under way may predate what made the caller ask, so one more follows it, and only one.
func TestRenewNowDuringARenewalAddsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		l := startTestLease(t, 15*s, func(context.Context, int) (time.Duration, error) {
			time.Sleep(s)
			return 15 * s, nil
		})

		time.Sleep(5*s + s/2)
		l.RenewNow()
		time.Sleep(7*s + s/2)
		l.RenewNow() // No renewal is under way this time.
		time.Sleep(7 * s)

		var got []time.Duration
		for _, a := range l.asked() {
			got = append(got, a.sent)
		}
		if want := []time.Duration{5 * s, 6 * s, 11 * s, 13 * s, 18 * s}; !slices.Equal(got, want) {
			t.Errorf("got renewals at %v, want %v", got, want)
		}
	})
}

func TestSuccessResetsTheBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 15 * time.Second
		l := startTestLease(t, ttl, func(_ context.Context, n int) (time.Duration, error) {
			return ttl, errIf(n%2 == 0, rpctypes.ErrPermissionDenied)
		})
		time.Sleep(3 * ttl)

		attempts := l.asked()
		for i := 1; i < len(attempts); i += 2 {
			if got := attempts[i].sent - attempts[i-1].sent; got > 2*minRenewPause {
				t.Errorf("renewal %d was retried after %v, want at most %v", i-1, got, 2*minRenewPause)
			}
		}
	})
}
