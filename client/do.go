package client

import (
	"context"
	"errors"
)

// Do runs fn while holding a lock. It waits for the lock like [Client.Lock], binds ctx to
// it, and unlocks when fn returns or panics. If the lock was lost in the meantime, Do
// returns ErrLost, joined with fn's own error, if any. This does not undo what fn has done:
// what a fence has accepted is valid, and only work without a fence may have overlapped with
// another holder's. An unlock that gets no answer is not an error: the session repeats it.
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
		}
	}()
	return fn(bound, l)
}
