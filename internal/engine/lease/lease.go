// Package lease keeps etcd leases alive, and reports how long their owners can trust them.
//
// A lease is renewed three times per TTL. Its deadline is measured on the owner's clock, from the time at which the
// last successful renewal was sent. If it were measured from the response, a slow member could push it past the end of
// the lease, and the owner would trust a lock that someone else already holds.
//
//	sent          next renewal              deadline   end of the lease, at the earliest
//	 │◀── TTL/3 ──▶│                           │◀─ margin ─▶│
//	 │◀──────────────────────── TTL ────────────────────────▶│
//
// A [Ref] only names a lease in the cluster. A [Lease] is the owner's view of one that is being kept alive. Once it has
// ended, it stays ended, even if a late reply shows that the cluster still has the lease.
//
// # Goroutines
//
// A Lease has no goroutine or timer. A [Renewer] runs one goroutine for all its Leases. That goroutine ends those whose
// deadline has passed, and starts another goroutine for each batch of renewals.
package lease

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
)

// minMargin is the shortest time between the local deadline and the end of the lease. It allows for
// clocks that run at slightly different rates, and gives the process a moment to react to the loss.
const minMargin = 500 * time.Millisecond

// ErrLost means that the lease ended without its owner requesting it.
var ErrLost = errors.New("lock lost")

// ErrGone means that the cluster no longer knows the lease. A renewal that gets this
// answer ends the Lease.
var ErrGone = errors.New("the cluster does not know the lease any more: it expired or was revoked")

// ErrDeadline means that no renewal was answered in time. The cluster may still have the
// lease.
var ErrDeadline = errors.New("no renewal before the session's deadline")

// Clock measures the time since an arbitrary origin, including time spent suspended.
type Clock interface{ Now() time.Duration }

// Lease is a lease that a [Renewer] keeps alive, with the deadline until which its owner can trust it.
// It is safe for concurrent use.
type Lease struct {
	renewer *Renewer
	id      clientv3.LeaseID
	onEnd   func(cause error) // called once, before done is closed
	done    chan struct{}     // closed when the Lease has ended
	waiter  context.Context   // if set, the call that waits with this lease; see [Renewer.KeepForWaiter]

	// The following fields are guarded by renewer.mu.
	ttl      time.Duration // the TTL that the cluster granted
	deadline time.Duration
	next     time.Duration // when the Renewer must next act: at the next renewal, or at the deadline
	index    int           // the position in the Renewer's schedule, or -1 if not scheduled
	renewing bool          // a renewal is under way
	again    bool          // RenewNow was called after that renewal was sent
	refusal  error         // the last refusal since a renewal succeeded, if any
	backoff  wait.Backoff  // paces the retries since the last successful renewal
	cause    error         // why the Lease ended; nil until then
}

// trustedUntil returns the deadline that a renewal sets: the earliest end of the lease, less a margin of 10%
// of the TTL or minMargin, whichever is greater.
func trustedUntil(sent, ttl time.Duration) time.Duration {
	return sent + ttl - max(ttl/10, minMargin)
}

// record records the outcome of a renewal that was sent at the given time, and schedules the next renewal.
// A reply after the deadline has no effect.
func (l *Lease) record(sent time.Duration, outcome renewal) {
	if l.Err() != nil {
		return
	}
	if errors.Is(outcome.err, ErrGone) {
		l.End(fmt.Errorf("%w: %w", ErrLost, outcome.err))
		return
	}

	r := l.renewer
	r.mu.Lock()
	defer r.mu.Unlock()

	var pause time.Duration
	if outcome.err == nil {
		l.ttl = outcome.ttl
		l.refusal = nil
		if l.waiter == nil {
			l.deadline = trustedUntil(sent, outcome.ttl)
		}
		l.backoff.Reset()
		if !l.again {
			pause = l.ttl / 3
		}
	} else {
		pause = min(l.backoff.Next(), (l.deadline-sent)/2) // retry sooner as the deadline approaches
	}
	if conn.Decided(outcome.err) { // explains later why the session ended; timeouts do not overwrite it
		l.refusal = outcome.err
	}

	l.renewing, l.again = false, false
	r.schedule(l, sent+max(pause, minRenewPause))
}

// Err returns nil while the lease can be trusted, and afterwards the reason why it cannot. It reads the clock itself,
// so a process that wakes from a pause sees the loss at once, even before the Renewer has run.
func (l *Lease) Err() error {
	r := l.renewer
	now := r.clock.Now()
	r.mu.Lock()
	cause, refusal := l.cause, l.refusal
	late := now >= l.deadline
	r.mu.Unlock()

	switch {
	case cause != nil || !late:
		return cause
	case refusal != nil:
		l.End(fmt.Errorf("%w: %w: the cluster refused to renew: %w", ErrLost, ErrDeadline, refusal))
	default:
		l.End(fmt.Errorf("%w: %w: this process was paused, or no member answered", ErrLost, ErrDeadline))
	}
	return l.Err()
}

// End stops the renewals and calls onEnd, unless the Lease has ended already. It does not revoke the lease in the
// cluster; [Ref.Revoke] does.
func (l *Lease) End(cause error) {
	r := l.renewer
	r.mu.Lock()
	first := l.cause == nil
	if first {
		l.cause = cause
		r.remove(l)
	}
	r.mu.Unlock()

	if first {
		defer close(l.done)
		l.onEnd(cause)
	}
}

// Done returns a channel that is closed when the Lease has ended.
func (l *Lease) Done() <-chan struct{} { return l.done }

// TTL returns the time to live that the cluster most recently granted.
func (l *Lease) TTL() time.Duration {
	l.renewer.mu.Lock()
	defer l.renewer.mu.Unlock()
	return l.ttl
}

// Left returns the time until the deadline, which is zero or negative once the deadline has passed.
func (l *Lease) Left() time.Duration {
	l.renewer.mu.Lock()
	defer l.renewer.mu.Unlock()
	return l.deadline - l.renewer.clock.Now()
}

// MayHaveExpired reports whether the earliest end of the lease has passed.
func (l *Lease) MayHaveExpired() bool {
	ttl := l.TTL()
	margin := ttl - trustedUntil(0, ttl)
	return l.Left() <= -margin
}

// RenewNow requests a renewal at once, to find out whether the lease still exists.
func (l *Lease) RenewNow() {
	r := l.renewer
	r.mu.Lock()
	defer r.mu.Unlock()
	if l.renewing {
		l.again = true
		return
	}
	r.schedule(l, r.clock.Now())
}
