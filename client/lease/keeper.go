// Package lease keeps an etcd lease alive, and reports how long its owner can trust it.
//
// A Keeper renews the lease three times per TTL. Its deadline is measured on the owner's
// clock, from the time at which the last successful renewal was sent. If it were measured
// from the answer, a slow member would extend it beyond the lease. A Keeper that has
// ended stays ended.
//
//	sent          next renewal              deadline   end of the lease, at the earliest
//	 │◀── TTL/3 ──▶│                           │◀─ margin ─▶│
//	 │◀──────────────────────── TTL ────────────────────────▶│
package lease

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

const (
	// clockPoll is how often the clock is checked. Timers stop while a machine is
	// suspended, so a loss is noticed up to this long after it resumes.
	clockPoll = 250 * time.Millisecond

	// minMargin is the shortest time between the local deadline and the end of the
	// lease. It allows for clocks that run at slightly different rates, and gives the
	// process a moment to react to the loss.
	minMargin = 500 * time.Millisecond

	// renewPause is the shortest time between attempts that fail at once.
	renewPause = 50 * time.Millisecond
)

// ErrLost means that the lease ended although its owner had not asked for it.
var ErrLost = errors.New("lock lost")

// ErrGone means that the cluster no longer knows the lease. A renewal that gets this
// answer ends the Keeper.
var ErrGone = journal.ErrLeaseGone

// ErrDeadline means that no renewal was answered in time. The cluster may still have the
// lease.
var ErrDeadline = errors.New("no renewal before the session's deadline")

// Clock measures the time since an arbitrary origin, including time spent suspended.
type Clock interface{ Now() time.Duration }

// Keeper keeps one lease alive. It is safe for concurrent use.
type Keeper struct {
	clock Clock
	renew func(context.Context) (ttl time.Duration, err error) // requests one renewal
	onEnd func(cause error)                                    // called once, before done is closed
	nudge chan struct{}                                        // requests a renewal now
	done  chan struct{}                                        // closed when the Keeper has ended

	mu       sync.Mutex
	ttl      time.Duration // as granted
	sent     time.Duration // when the last successful renewal was sent
	deadline time.Duration
	refusal  error // the last refusal since a renewal succeeded, if any
	cause    error // why it ended; nil while it lasts
}

// Keep returns the Keeper of a lease that was requested at sent and granted for ttl.
// renew requests one renewal. onEnd is called once, with the reason why the lease ended.
// The caller must call [Keeper.Run].
func Keep(c Clock, renew func(context.Context) (time.Duration, error), sent, ttl time.Duration, onEnd func(error)) *Keeper {
	k := &Keeper{clock: c, renew: renew, onEnd: onEnd, nudge: make(chan struct{}, 1), done: make(chan struct{})}
	k.ttl, k.sent, k.deadline = ttl, sent, trustedUntil(sent, ttl)
	return k
}

// trustedUntil returns the deadline that a renewal sets: 10 % of the TTL before the lease
// can end, and at least minMargin.
func trustedUntil(sent, ttl time.Duration) time.Duration {
	return sent + ttl - max(ttl/10, minMargin)
}

// Run renews the lease and watches the clock until the Keeper has ended.
func (k *Keeper) Run() {
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() {
		k.watchClock()
		cancel() // ends a renewal that is under way
	})
	for k.awaitRenewal() {
		k.attempt(ctx)
	}
	watching.Wait()
}

// watchClock returns when the Keeper has ended. It ends the Keeper at the deadline.
func (k *Keeper) watchClock() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for k.Err() == nil {
		timer.Reset(min(k.untilNext(clockPoll), k.Left()))
		select {
		case <-timer.C:
		case <-k.done:
		}
	}
}

// awaitRenewal waits until a renewal is due or requested. It returns false when the
// Keeper has ended. It checks the clock regularly, because a timer that stopped during a
// suspension would be late.
func (k *Keeper) awaitRenewal() bool {
	for k.Err() == nil {
		due := k.untilRenewal()
		if due <= 0 {
			return true
		}
		timer := time.NewTimer(min(due, k.untilNext(clockPoll)))
		select {
		case <-timer.C:
		case <-k.nudge:
			timer.Stop()
			return k.Err() == nil
		case <-k.done:
		}
		timer.Stop()
	}
	return false
}

// untilNext returns the time until the clock shows the next multiple of period. Keepers
// that wait this way wake their process together, instead of each on its own.
func (k *Keeper) untilNext(period time.Duration) time.Duration {
	return period - k.clock.Now()%period
}

func (k *Keeper) untilRenewal() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.sent + k.ttl/3 - k.clock.Now()
}

// attempt requests one renewal. It takes at most a third of the time that is left, so
// that there is time to ask another member if one hangs.
func (k *Keeper) attempt(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, max(k.Left()/3, time.Millisecond))
	defer cancel()
	sent := k.clock.Now()
	ttl, err := k.renew(ctx)
	switch {
	case err == nil:
		k.renewed(sent, ttl)
	case errors.Is(err, ErrGone):
		k.End(fmt.Errorf("%w: %w", ErrLost, err))
	default:
		k.failed(err)
		outcome.Pause(ctx, max(renewPause-(k.clock.Now()-sent), 0))
	}
}

// renewed records a renewal that was sent at this time. A reply after the deadline has no
// effect.
func (k *Keeper) renewed(sent, ttl time.Duration) {
	if k.Err() != nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ttl, k.sent, k.deadline, k.refusal = ttl, sent, trustedUntil(sent, ttl), nil
}

// failed records a refusal, to explain later why the session ended. Timeouts that follow
// do not overwrite it.
func (k *Keeper) failed(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if outcome.Answered(err) {
		k.refusal = err
	}
}

// late returns the reason for a Keeper that ends at its deadline.
func (k *Keeper) late() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.refusal != nil {
		return fmt.Errorf("%w: %w: the cluster refused to renew: %w", ErrLost, ErrDeadline, k.refusal)
	}
	return fmt.Errorf("%w: %w: this process was paused, or no member answered", ErrLost, ErrDeadline)
}

// Err returns nil while the lease can be trusted, and then the reason why it cannot. It
// reads the clock.
func (k *Keeper) Err() error {
	k.mu.Lock()
	cause, late := k.cause, k.clock.Now() >= k.deadline
	k.mu.Unlock()
	if cause == nil && late {
		k.End(k.late())
		return k.Err()
	}
	return cause
}

// End ends the Keeper, unless it has ended already.
func (k *Keeper) End(cause error) {
	k.mu.Lock()
	first := k.cause == nil
	if first {
		k.cause = cause
	}
	k.mu.Unlock()
	if first {
		k.onEnd(cause)
		close(k.done)
	}
}

// Done returns a channel that is closed when the Keeper has ended.
func (k *Keeper) Done() <-chan struct{} { return k.done }

// TTL returns the time to live that the cluster granted last.
func (k *Keeper) TTL() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ttl
}

// Left returns the time until the deadline. Once that has passed, it is not positive.
func (k *Keeper) Left() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.deadline - k.clock.Now()
}

// RenewNow requests a renewal at once, to find out whether the lease still exists.
func (k *Keeper) RenewNow() {
	select {
	case k.nudge <- struct{}{}:
	default:
	}
}
