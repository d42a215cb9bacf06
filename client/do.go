package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/block"
)

// Do runs fn while holding a lock. It waits for the lock like [Client.Lock], binds ctx to
// it, and unlocks when fn returns or panics. If the lock was lost in the meantime, Do
// returns ErrLost, joined with fn's own error, if any. This does not undo what fn has done:
// what a fence has accepted is valid, and only work without a fence may have overlapped with
// another holder's. An unlock that gets no answer is not an error: the session repeats it.
// If fn returns the refusal of a fence that no holder of this cluster can pass, Do returns [ErrFenceAhead].
//
// fn must contain its SQL transactions. If one that has passed the lock's fence is still open when fn
// returns, Do rolls it back and returns an error.
//
// Every caller runs fn, one after the other. For a job that only one of them should run, use Once of package recipe.
//
// Do does not interpret fn's error. If that may be about another lock, ask l.Err, which
// matches ErrLost only if this lock was lost.
func (l locker) Do(ctx context.Context, name string, fn func(ctx context.Context, l *Lock) error) (err error) {
	lock, err := l.Lock(ctx, name)
	if err != nil {
		return err
	}
	defer func() {
		ended := lock.Unlock(context.WithoutCancel(ctx)) // only the answer shows whether the lock was lost
		if errors.Is(ended, ErrLost) || errors.Is(ended, ErrClosed) {
			err = errors.Join(err, ended)
		}
	}()
	return lock.Run(ctx, fn)
}

// Run is the middle step of [Client.Do], for a lock that was taken in another way. It calls fn with a context
// that is bound to the lock, and returns fn's error, or [ErrFenceAhead] in its place. If fn leaves a fenced SQL
// transaction open, Run rolls it back and returns an error. The lock stays held.
func (l *Lock) Run(ctx context.Context, fn func(ctx context.Context, l *Lock) error) error {
	bound, cancel := l.Bind(ctx)
	defer cancel()
	err := block.Run(bound, l.Sequencer(), func(ctx context.Context) error { return fn(ctx, l) })
	return l.explainStale(bound, err)
}

// explainStale returns ErrFenceAhead instead of err if a fence has refused this holder for a
// token that the cluster has not reached.
func (l *Lock) explainStale(ctx context.Context, err error) error {
	stale, ok := errors.AsType[*fencing.StaleError](err)
	if !ok || stale.Guard != l.Name() || stale.Token != l.Token() || stale.Highest <= stale.Token {
		return err
	}
	info, unknown := l.session.client.Inspect(ctx, l.Name())
	if unknown != nil || int64(stale.Highest)-1 <= info.Revision { // a floor can be the next token
		return err
	}
	return fmt.Errorf("lock %q: %w: it is at %v, and the cluster's tokens at %d. "+
		"A new cluster can start below old tokens if it is a plain etcd, or if clocks are wrong (see --token-floor). "+
		"If that number was never issued, repair the fence",
		l.Name(), ErrFenceAhead, stale.Highest, info.Revision)
}
