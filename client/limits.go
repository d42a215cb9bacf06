package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client/internal/journal"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
	"github.com/fencelock/fencelock/internal/progress"
	"github.com/fencelock/fencelock/internal/wait"
)

// A lock with a limit gives itself up when its work is overdue, whatever the caller's goroutines do:
//
//  1. It ends, and so its context is canceled. Whoever reads the clock first does that: the lock's own goroutine,
//     or any call of Err, Progress or Unlock. So after a pause, nothing revives the lock, and no success is recorded.
//  2. Its goroutine breaks its claims. A break closes the store's fence, and records why, for inspect and the history.
//  3. That goroutine releases the ticket, which also deletes the claims that could not be broken.
//
// The session and its other locks go on. The limits are the holder's own affair: if its process is paused or dead,
// the lease ends the lock, as always.

// Progress reports that the work under this lock has advanced, so that [Request.MaxSilence] begins anew. A write behind one
// of fencelock's fences does the same. Progress sends no request, and does nothing if the lock has no such limit or has ended.
func (l *Lock) Progress() {
	if l.watchdog != nil && l.Err() == nil {
		l.watchdog.advanced.Store(int64(l.watchdog.clock.Now()))
	}
}

// watchdog measures the time that a lock has left within its limits.
type watchdog struct {
	keys.Limits
	clock    lease.Clock
	granted  time.Duration
	advanced atomic.Int64 // a time.Duration, as granted is
}

// newWatchdog returns the watchdog of a lock that was just granted, or nil if it has no limits.
func newWatchdog(limits keys.Limits, clock lease.Clock) *watchdog {
	if limits == (keys.Limits{}) {
		return nil
	}
	w := &watchdog{Limits: limits, clock: clock, granted: clock.Now()}
	w.advanced.Store(int64(w.granted))
	return w
}

// left returns the time until the first limit is reached, and the error for that limit.
func (w *watchdog) left() (left time.Duration, limit overdueError) {
	left, now := math.MaxInt64, w.clock.Now()
	if w.MaxSilence > 0 {
		left, limit = w.MaxSilence-(now-time.Duration(w.advanced.Load())), overdueError{silent: true, limit: w.MaxSilence}
	}
	if rest := w.MaxDuration - (now - w.granted); w.MaxDuration > 0 && rest < left {
		left, limit = rest, overdueError{limit: w.MaxDuration}
	}
	return left, limit
}

// overdueError is the error of a lock that has reached a limit.
type overdueError struct {
	silent bool // it is the limit on silence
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

// endIfOverdue ends the lock if it has reached a limit. Otherwise it returns how long that takes at least.
func (l *Lock) endIfOverdue() (left time.Duration) {
	left, overdue := l.watchdog.left()
	if left <= 0 && l.session.Err() == nil && l.end(overdue) { // after a long pause, the lease has ended first
		l.observeEnd(time.Since(l.since))
	}
	return left
}

// enforceLimits starts the goroutine of a lock with limits. The caller is using the session.
func (l *Lock) enforceLimits() {
	var stops []func()
	for _, e := range l.ticket.entries {
		stops = append(stops, progress.Watch(sequencerOf(e), l.Progress))
	}
	l.session.work.Go(func() {
		for left := l.endIfOverdue(); left > 0 && wait.Sleep(l.ctx, left); {
			left = l.endIfOverdue()
		}
		<-l.ctx.Done()
		for _, stop := range stops {
			stop()
		}
		if overdue, ok := errors.AsType[overdueError](context.Cause(l.ctx)); ok {
			l.giveUp(overdue.reason())
		}
	})
}

// giveUp breaks the claims of a lock that has ended, and releases its ticket.
func (l *Lock) giveUp(reason string) {
	s := l.session
	s.log.Warn("the work is overdue, giving up the lock", "lock", l.Name(), "reason", reason)
	decided := s.client.core.Pending.Add(l.ticket.request.names...)
	defer decided()
	defer l.ticket.release(journal.Now)
	for _, e := range l.ticket.entries {
		req := core.BreakRequest{Name: e.Lock, Semaphore: e.Mode == keys.Permit, Token: e.Token, Reason: reason}
		if !s.breakOwnClaim(req) {
			return
		}
	}
}

// breakOwnClaim tries until the cluster has answered, and returns false if the session ends first. Closing the client
// does not interrupt an attempt: a program often ends as soon as it has lost its lock, and the reason would be lost, too.
func (s *Session) breakOwnClaim(req core.BreakRequest) (answered bool) {
	var backoff wait.Backoff
	for {
		ctx, cancel := context.WithTimeout(context.Background(), closeTime)
		err := s.client.core.BreakWhileClosing(ctx, req)
		cancel()
		if !errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrUncertain) && !errors.Is(err, context.DeadlineExceeded) {
			return true
		}
		if !backoff.Sleep(s.ctx) {
			return false
		}
	}
}
