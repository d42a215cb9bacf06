package client

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/session"
	"github.com/fencelock/fencelock/internal/engine/watchdog"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// heldLock is the state that Lock, SharedLock and Permit have in common. It tracks one claim from the moment that it
// holds the lock until the lock is released or lost. A lock that reaches one of its time limits is called overdue, and
// is given up; see limits.go.
type heldLock struct {
	session     *Session
	acquisition *acquisition

	caller context.Context // carries the values of the caller's context, for the observer
	since  time.Time       // when the lock was acquired
	ctx    context.Context // ends with the lock
	cancel context.CancelCauseFunc

	binding core.Binding      // marks the lock's contexts as holding it, so that taking it again returns ErrReentrant
	state   session.LockState // tracks whether the lock is still held; shared with the lock's KV
	givenUp chan struct{}     // closed when giveUp has finished; nil if the lock has no limits
	watched int64             // the claim's ID in the client's ClaimWatcher; guarded by session.mu
}

// newHeldLock returns the heldLock for an acquisition whose claim now holds the lock.
func newHeldLock(caller context.Context, a *acquisition) *heldLock {
	l := &heldLock{session: a.session, acquisition: a, caller: context.WithoutCancel(caller), since: time.Now()}
	l.state = session.LockState{Session: a.session.lifetime, Watchdog: watchdog.New(a.request.timeouts, a.session.client.core.Clock)}
	l.binding.Entry = a.claim
	l.ctx, l.cancel = context.WithCancelCause(l.binding.NewContext(context.Background()))
	l.state.Context = l.ctx

	if l.state.Watchdog != nil {
		// The lock has a time limit. Two things must reach its watchdog: progress that is reported with the lock's
		// context, and fenced writes with the lock's token, whatever their context.
		var held []fencing.Sequencer
		if a.claim.Mode == keys.Exclusive {
			held = append(held, sequencerOf(a.claim))
		}

		l.ctx = fencing.WithProgress(l.ctx, l.state.Watchdog.Advance, held...)
		l.ctx = watchdog.NewContext(l.ctx, l.state.Watchdog)
		l.givenUp = make(chan struct{})
	}
	return l
}

// claim returns the holder's own entry in the queue.
func (l *heldLock) claim() Claim {
	e := l.acquisition.claim
	claim := keys.Claim{ClaimValue: l.acquisition.value, Lock: e.Lock, Key: e.Key, Token: e.Token, Lease: l.session.Lease()}.Public()
	claim.Mode = e.Mode
	return claim
}

// Context returns a context that is canceled when the lock ends, with the lock's Err as its cause. The context
// carries the lock's sequencer, if there is one; see [fencing.FromContext]. If a loss is only discovered during
// Unlock, Err reports the loss afterwards, but the context's cause still says that the lock was released.
func (l *heldLock) Context() context.Context { return l.ctx }

// Done returns a channel that is closed when the lock has ended, whether it was lost or
// released.
func (l *heldLock) Done() <-chan struct{} { return l.ctx.Done() }

// Err returns nil while the lock is held. After that, it returns ErrLost, or ErrNotHeld if the lock was
// released, wrapped with the reason. Err reads the clock, so its result is correct as soon as a paused process
// resumes. However, a process can also pause right after calling Err, so only a fence can protect a write.
func (l *heldLock) Err() error {
	if l.state.Watchdog != nil {
		l.endIfOverdue()
	}
	return l.state.Err()
}

// Deadline returns the time until which the lock can be trusted if no further renewal succeeds. Each renewal
// extends the deadline. It belongs to the session, so it does not show whether this lock has ended; use Err for
// that.
func (l *heldLock) Deadline() time.Time { return time.Now().Add(l.session.lifetime.Left()) }

// TTL returns how long the lock stays taken after its holder has died, as granted by the cluster.
func (l *heldLock) TTL() time.Duration { return l.session.TTL() }

// Bind returns a child of ctx that is canceled when the lock or permit ends, with its Err as
// the cause. Only for an exclusive lock does the child also carry a sequencer: a shared lock
// or a permit has none. Call cancel when the work is done.
func (l *heldLock) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	if l.state.Watchdog != nil {
		ctx = fencing.WithProgress(ctx, l.state.Watchdog.Advance)
	}
	return l.bind(l.binding.NewContext(ctx))
}

// bind is like Bind, but only passes on the cancellation. It adds no sequencer to ctx, and no way to report progress.
func (l *heldLock) bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	if l.state.Watchdog != nil {
		l.endIfOverdue()
	}
	return l.state.Bind(ctx)
}

func sequencerOf(e queue.Entry) fencing.Sequencer {
	return fencing.Sequencer{Lock: e.Lock, Token: e.Token}
}
