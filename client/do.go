package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/fencing"
)

// Do runs fn while holding a lock. It waits for the lock like [Client.Lock], binds ctx to it, and unlocks when
// fn returns or panics. If the lock was lost in the meantime, Do returns ErrLost, joined with fn's own error, if
// any. Losing the lock does not undo fn's work: writes that a fence accepted remain valid, and only unfenced
// work may have overlapped with another holder's. An unanswered unlock is not an error, because the session
// retries it. If fn returns a refusal from a fence that no holder in this cluster can pass, Do returns
// [ErrFenceAhead].
//
// fn runs in the caller's goroutine, so Do does not return until fn does, even if the lock has been lost.
//
// Every caller runs fn in turn. For a job that only one of the callers should run, use Once in package recipe.
//
// Do does not interpret fn's error. If that error might concern another lock, check l.Err, which matches ErrLost
// only if this lock was lost.
func (l locker) Do(ctx context.Context, name string, fn func(ctx context.Context, l *Lock) error) error {
	return l.DoWith(ctx, name, Options{}, fn)
}

// DoWith is like [Client.Do] but takes options, such as a limit on silence:
//
//	err := c.DoWith(ctx, "export", client.Options{MaxSilence: time.Minute}, func(ctx context.Context, _ *client.Lock) error {
//		for _, page := range pages {
//			…
//			fencing.Progress(ctx)
//		}
//		return nil
//	})
func (l locker) DoWith(ctx context.Context, name string, opts Options, fn func(ctx context.Context, l *Lock) error) (err error) {
	lock, err := l.Acquire(ctx, name, opts)
	if err != nil {
		return err
	}
	defer func() {
		ended := lock.Unlock(context.WithoutCancel(ctx)) // only the answer shows whether the lock was lost
		if errors.Is(ended, ErrLost) || errors.Is(ended, ErrClosed) {
			err = errors.Join(err, ended)
		}
	}()
	return lock.run(ctx, func(ctx context.Context) error { return fn(ctx, lock) })
}

// Run does the middle step of [Client.Do] for a lock that is already held. It calls fn with a context bound to
// the lock and returns fn's error, or [ErrFenceAhead] as Do does. Run does not release the lock.
//
// If the lock has already ended, Run returns the lock's Err without calling fn. If the lock is lost or the
// client is closed before fn returns, Run returns the lock's Err, joined with fn's own error, if any. fn's error
// is often context.Canceled in that case, so test for [ErrLost] first.
func (l *Lock) Run(ctx context.Context, fn func(ctx context.Context, l *Lock) error) error {
	return l.withLoss(l.run(ctx, func(ctx context.Context) error { return fn(ctx, l) }))
}

// Run is like [Lock.Run] for a set of locks.
func (l *LockSet) Run(ctx context.Context, fn func(ctx context.Context, l *LockSet) error) error {
	return l.withLoss(l.run(ctx, func(ctx context.Context) error { return fn(ctx, l) }))
}

// Run is [Lock.Run] for a shared lock.
func (l *SharedLock) Run(ctx context.Context, fn func(ctx context.Context, l *SharedLock) error) error {
	return l.withLoss(l.run(ctx, func(ctx context.Context) error { return fn(ctx, l) }))
}

// Run is [Lock.Run] for a permit.
func (p *Permit) Run(ctx context.Context, fn func(ctx context.Context, p *Permit) error) error {
	return p.withLoss(p.run(ctx, func(ctx context.Context) error { return fn(ctx, p) }))
}

// withLoss joins the result of the work with the lock's Err, if the lock was lost or the client closed.
func (l *holder) withLoss(err error) error {
	switch ended := l.Err(); {
	case !errors.Is(ended, ErrLost) && !errors.Is(ended, ErrClosed), errors.Is(err, ended):
		return err
	case err == nil:
		return ended
	default:
		return errors.Join(err, ended)
	}
}

// run is like Run but does not report a lost lock. Do learns about that from Unlock.
func (l *holder) run(ctx context.Context, fn func(context.Context) error) error {
	if err := l.Err(); err != nil {
		return err
	}
	bound, cancel := l.Bind(ctx)
	defer cancel()
	return l.explainStale(bound, fn(bound))
}

// explainStale returns ErrFenceAhead instead of err if a fence has refused this holder for a
// token that the cluster has not reached.
func (l *holder) explainStale(ctx context.Context, err error) error {
	stale, ok := errors.AsType[*fencing.StaleError](err)
	if !ok || !slices.Contains(l.ticket.request.names, stale.Guard) || stale.Token != l.ticket.token() || stale.Highest <= stale.Token {
		return err
	}
	info, unknown := l.session.client.Inspect(ctx, stale.Guard)
	if unknown != nil || int64(stale.Highest)-1 <= info.Revision { // a floor can be the next token
		return err
	}
	return fmt.Errorf("lock %q: %w: it is at %v, and the cluster's tokens at %d. "+
		"A new cluster can start below old tokens if it is a plain etcd, or if clocks are wrong (see --token-floor). "+
		"If that number was never issued, repair the fence",
		stale.Guard, ErrFenceAhead, stale.Highest, info.Revision)
}
