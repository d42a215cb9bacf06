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
// Every caller runs fn, one after the other. For a job that only one of them should run, use [Client.Once].
//
// Do does not interpret fn's error. If that may be about another lock, ask l.Err, which
// matches ErrLost only if this lock was lost.
func (l locker) Do(ctx context.Context, name string, fn func(ctx context.Context, l *Lock) error) error {
	lock, err := l.Lock(ctx, name)
	if err != nil {
		return err
	}
	return lock.do(ctx, fn)
}

// do runs fn with a context that is bound to the lock, and unlocks.
func (l *Lock) do(ctx context.Context, fn func(context.Context, *Lock) error) (err error) {
	bound, cancel := l.Bind(ctx)
	defer cancel()
	defer func() {
		ended := l.Unlock(context.WithoutCancel(ctx)) // only the answer shows whether the lock was lost
		if errors.Is(ended, ErrLost) || errors.Is(ended, ErrClosed) {
			err = errors.Join(err, ended)
		} else if ended == nil {
			err = l.explainStale(ctx, err)
		}
	}()
	return l.call(bound, fn)
}

// call runs fn, and rolls back the fenced transactions that it leaves open.
func (l *Lock) call(ctx context.Context, fn func(context.Context, *Lock) error) error {
	return block.Run(ctx, l.Sequencer(), func(ctx context.Context) error { return fn(ctx, l) })
}

// explainStale returns ErrFenceAhead instead of err if a fence has refused this holder for a
// token that the cluster has not reached. The lock was held throughout, so that is likely.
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
