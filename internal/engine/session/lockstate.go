package session

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/watchdog"
)

// LockState records whether a lock is still held, as far as this process knows. It is safe for concurrent use.
type LockState struct {
	Session  *Lifetime
	Context  context.Context    // the lock's context, which its holder cancels when the lock ends
	Watchdog *watchdog.Watchdog // nil if the lock has no limits

	mu  sync.Mutex
	err error // why the lock ended: ErrLost or ErrNotHeld with the reason; nil while the lock is held
}

// End ends the lock with a cause. It returns false if End has been called before.
func (s *LockState) End(cause error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return false
	}
	s.err = cause
	return true
}

// ReplaceErr replaces the error of a lock that has ended, and returns the new one. For example, Unlock ends the lock as
// released before it asks the cluster, and may then learn that the lock had already been lost.
func (s *LockState) ReplaceErr(cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = cause
	return cause
}

// Err returns why the lock or its session has ended, or nil.
func (s *LockState) Err() error {
	s.mu.Lock()
	err := s.err
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return ErrForLocks(s.Session.Err())
}

// Check is like Err, but also fails if the holder has exceeded one of the lock's time limits and the lock has not been
// ended yet. It does not fail if the holder has asked to stop its work first; see [watchdog.Watchdog.DeferGiveUp].
func (s *LockState) Check() error {
	if err := s.Err(); err != nil || s.Watchdog == nil {
		return err
	}
	if left, overdue := s.Watchdog.Left(); left <= 0 && !s.Watchdog.Deferred(overdue) {
		return overdue
	}
	return nil
}

// Bind returns a child of ctx that is canceled when the lock ends, with the same cause.
func (s *LockState) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	bound, end := context.WithCancelCause(ctx)
	if err := s.Err(); err != nil { // AfterFunc would cancel it only later, in another goroutine
		end(err)
		return bound, func() {}
	}

	stop := context.AfterFunc(s.Context, func() { end(context.Cause(s.Context)) })
	return bound, func() {
		stop()
		end(nil)
	}
}

// ErrForLocks converts a session's Err into the error that its locks report. The locks of a closed session count as
// released, and those of a lost session as lost.
func ErrForLocks(cause error) error {
	if errors.Is(cause, core.ErrClosed) {
		return fmt.Errorf("%w: released when its session was closed: %w", fencing.ErrNotHeld, core.ErrClosed)
	}
	return cause
}
