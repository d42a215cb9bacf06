package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/journal"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A lock with a limit gives itself up when its work is overdue, whatever the caller's goroutines do:
//
//  1. The lock ends, which cancels its context. This is done by whoever reads the clock first: the lock's own goroutine,
//     or any call to Err or Unlock. So after a pause, nothing revives the lock, and no success is recorded.
//  2. A new goroutine breaks its claims. A break closes the store's fence, and records why, for inspect and the history.
//  3. That goroutine releases the ticket, which deletes the claims that could not be broken in time. So the next holder
//     starts in any case, and only the record of the reason can be missing.
//
// The session and its other locks are unaffected. Only the holder enforces limits; if its process is paused or
// dead, the lock ends when the lease expires, as usual.

// watchdog measures the time that a lock has left within its limits.
type watchdog struct {
	keys.Limits
	clock   lease.Clock
	givenUp chan struct{}                       // closed after step 3 above
	report  atomic.Pointer[func(overdue error)] // set while giving up is deferred

	mu        sync.Mutex
	granted   time.Duration
	advanced  time.Duration
	suspended bool
}

// newWatchdog returns the watchdog of a lock that was just granted, or nil if it has no limits.
func newWatchdog(limits keys.Limits, clock lease.Clock) *watchdog {
	if limits == (keys.Limits{}) {
		return nil
	}
	w := &watchdog{Limits: limits, clock: clock, givenUp: make(chan struct{})}
	w.restart()
	return w
}

// advance resets the silence timer, unless a limit has been reached.
func (w *watchdog) advance() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.clock.Now()
	if left, _ := w.leftAt(now); left > 0 {
		w.advanced = now
	}
}

// DeferGiveUp implements core.Watchdog.
func (w *watchdog) DeferGiveUp(report func(overdue error)) (resume func()) {
	if w == nil {
		return func() {}
	}
	w.report.Store(&report)
	return func() { w.report.Store(nil) }
}

// Suspend implements core.Watchdog.
func (w *watchdog) Suspend() (restart func()) {
	if w == nil {
		return func() {}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if left, _ := w.leftAt(w.clock.Now()); left <= 0 && !w.suspended {
		return func() {}
	}
	w.suspended = true
	return w.restart
}

func (w *watchdog) restart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.granted = w.clock.Now()
	w.advanced = w.granted
	w.suspended = false
}

// left returns the time until the first limit is reached, and the error for that limit. While the
// timers are suspended, it returns the time that a restart would leave.
func (w *watchdog) left() (left time.Duration, limit overdueError) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.suspended {
		w.granted = w.clock.Now()
		w.advanced = w.granted
		return w.leftAt(w.granted)
	}
	return w.leftAt(w.clock.Now())
}

// leftAt is like left, at a given time. The caller holds mu.
func (w *watchdog) leftAt(now time.Duration) (left time.Duration, limit overdueError) {
	left = math.MaxInt64
	if w.MaxSilence > 0 {
		left, limit = w.MaxSilence-(now-w.advanced), overdueError{silent: true, limit: w.MaxSilence}
	}
	if rest := w.MaxDuration - (now - w.granted); w.MaxDuration > 0 && rest < left {
		left, limit = rest, overdueError{limit: w.MaxDuration}
	}
	return left, limit
}

// overdueError is the error of a lock that has reached a limit.
type overdueError struct {
	silent bool // the limit is MaxSilence, not MaxDuration
	limit  time.Duration
}

func (e overdueError) Error() string { return fmt.Sprintf("%v: %s", ErrLost, e.reason()) }

func (overdueError) Unwrap() []error { return []error{ErrLost, ErrOverdue} }

// reason is recorded with the break.
func (e overdueError) reason() string {
	if e.silent {
		return fmt.Sprintf("the holder gave it up after %v without progress", e.limit)
	}
	return fmt.Sprintf("the holder gave it up after holding it for %v", e.limit)
}

// endIfOverdue gives the lock up if it has reached a limit. Otherwise it returns the time left until the nearest limit.
func (l *holder) endIfOverdue() (left time.Duration) {
	left, overdue := l.watchdog.left()
	if left <= 0 && l.ctx.Err() == nil {
		l.giveUp(overdue)
	}
	return left
}

// enforceLimits starts the goroutine of a lock with limits. The caller must have entered the session.
func (l *holder) enforceLimits() {
	l.session.work.Go(func() {
		for left := l.endIfOverdue(); left > 0 && wait.Sleep(l.ctx, left); {
			left = l.endIfOverdue()
		}
	})
}

// giveUp ends the lock, unless it has already ended, and takes the other two steps in the background.
func (l *holder) giveUp(overdue overdueError) {
	s := l.session
	if report := l.watchdog.report.Load(); report != nil {
		(*report)(overdue)
		return
	}
	if s.enter() != nil { // after a long pause, the lease has ended first
		return
	}
	decided := s.client.core.Pending.Add(l.ticket.request.names...) // before the holder can learn of the end, and try again
	if !l.end(overdue) {
		decided()
		s.leave()
		return
	}
	go func() {
		defer s.leave()
		err := l.breakClaims(overdue.reason())
		l.ticket.release(journal.Now)
		decided()
		close(l.watchdog.givenUp)

		// Log last, because a blocked logger may be the very reason why the work hangs.
		s.log.Warn("the work was overdue, so the lock was given up", "lock", l.ticket.entries[0].Lock, "reason", overdue.reason())
		if err != nil {
			s.log.Warn("the reason may not have been recorded", "lock", l.ticket.entries[0].Lock, "error", err)
		}
	}()
	l.observeEnd(time.Since(l.since))
}

// breakClaims breaks the lock's own claims, waiting at most the request timeout. Closing the client gives it as much time
// as it gives releases, because a program often exits as soon as it loses its lock, and the reason would go unrecorded.
func (l *holder) breakClaims(reason string) error {
	s := l.session
	ctx, cancel := s.conn.WithTimeout(s.writing)
	defer cancel()
	var errs []error
	for _, e := range l.ticket.entries {
		req := breaks.Request{Name: e.Lock, Semaphore: e.Mode == keys.Permit, Token: e.Token, Reason: reason}
		errs = append(errs, breaks.BreakWhileClosing(ctx, s.client.core, req))
	}
	return errors.Join(errs...)
}

// awaitGivenUp waits until an overdue lock has been given up, or until ctx ends for a reason other than the lock being overdue.
func (l *holder) awaitGivenUp(ctx context.Context) {
	select {
	case <-l.watchdog.givenUp:
	case <-ctx.Done():
		if errors.Is(context.Cause(ctx), ErrOverdue) {
			<-l.watchdog.givenUp
		}
	}
}
