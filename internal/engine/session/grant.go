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

// Grant records whether a lock is still held, as far as this process knows. It is safe for concurrent use.
type Grant struct {
	Session  *Lifetime
	Context  context.Context    // the lock's context, which its holder cancels when the grant ends
	Watchdog *watchdog.Watchdog // nil if the lock has no limits

	mu  sync.Mutex
	err error // why the grant ended: ErrLost or ErrNotHeld with the reason; nil while the lock is held
}

// End ends the grant with a cause. It returns false if End has been called before.
func (g *Grant) End(cause error) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.err != nil {
		return false
	}
	g.err = cause
	return true
}

// Correct replaces the cause of a grant that has ended, and returns the new one. For example, Unlock ends the grant as
// released before it asks the cluster, and may then learn that the lock had already been lost.
func (g *Grant) Correct(cause error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.err = cause
	return cause
}

// Err returns why the grant or its session has ended, or nil.
func (g *Grant) Err() error {
	g.mu.Lock()
	err := g.err
	g.mu.Unlock()
	if err != nil {
		return err
	}
	return LockError(g.Session.Err())
}

// Check is like Err, but also fails if the holder has exceeded one of the lock's time limits and the grant has not been
// ended yet. It does not fail if the holder has asked to stop its work first; see [watchdog.Watchdog.DeferGiveUp].
func (g *Grant) Check() error {
	if err := g.Err(); err != nil || g.Watchdog == nil {
		return err
	}
	if left, overdue := g.Watchdog.Left(); left <= 0 && !g.Watchdog.Deferred(overdue) {
		return overdue
	}
	return nil
}

// Bind returns a child of ctx that is canceled when the grant ends, with the same cause.
func (g *Grant) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	bound, end := context.WithCancelCause(ctx)
	if err := g.Err(); err != nil { // AfterFunc would cancel it only later, in another goroutine
		end(err)
		return bound, func() {}
	}

	stop := context.AfterFunc(g.Context, func() { end(context.Cause(g.Context)) })
	return bound, func() {
		stop()
		end(nil)
	}
}

// LockError returns the error of a session's locks, given the session's Err. The locks of a closed session count as
// released, and those of a lost session as lost.
func LockError(cause error) error {
	if errors.Is(cause, core.ErrClosed) {
		return fmt.Errorf("%w: released when its session was closed: %w", fencing.ErrNotHeld, core.ErrClosed)
	}
	return cause
}
