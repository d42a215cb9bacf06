package recipe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/wait"
)

// ErrNoLeader means that the election has no leader at the moment.
var ErrNoLeader = errors.New("no leader")

// Lead takes part in an election until ctx ends. Whenever this process leads, it runs fn with a context
// that carries the token. If the leadership is lost, Lead cancels that context, waits for fn to return,
// and campaigns again. It waits out any outage. value is what others see with [Leader]; it may be nil.
//
// A leader that is paused does not see its context end, and overlaps its successor. Only a fence
// stops its writes.
//
// If fn returns while this process still leads, Lead resigns and returns fn's result, unless that
// is ErrUnavailable or ErrUncertain: then it campaigns again. When ctx ends, Lead waits for fn, resigns,
// and returns an error that matches ctx.Err. It also returns any error that [client.Client.Lock] does not retry,
// such as that of a full store.
//
// An election is an exclusive lock with [client.PurposeElection]. For a single term, acquire that lock yourself.
func Lead(ctx context.Context, c *client.Client, name string, value []byte, fn func(ctx context.Context, l *client.Lock) error) error {
	return runWhileHeld(ctx, c, client.Request{Names: []string{name}, Purpose: client.PurposeElection, Value: value}, fn)
}

// restartDelay keeps a function that fails at once from taking its lock thousands of times a second.
const restartDelay = 100 * time.Millisecond

// runWhileHeld runs fn with a lock, and starts over after a loss or an outage.
func runWhileHeld(ctx context.Context, c *client.Client, req client.Request, fn func(context.Context, *client.Lock) error) error {
	for {
		lock, err := c.Acquire(ctx, req)
		if lock != nil {
			err = runAndUnlock(ctx, lock, fn)
		}
		switch {
		case ctx.Err() != nil:
			return withCause(cmp.Or(err, ctx.Err()), ctx.Err())
		case lock == nil && !errors.Is(err, client.ErrLost):
			return err
		case lock != nil && !errors.Is(lock.Err(), client.ErrLost) && !isOutage(err):
			return err
		}
		c.Logger().Warn("interrupted, taking the lock again", "error", err)
		wait.Sleep(ctx, restartDelay)
	}
}

// runAndUnlock is [client.Client.Do] for a lock that is already held.
func runAndUnlock(ctx context.Context, lock *client.Lock, fn func(context.Context, *client.Lock) error) (err error) {
	defer func() {
		ended := lock.Unlock(context.WithoutCancel(ctx))
		if errors.Is(ended, client.ErrLost) || errors.Is(ended, client.ErrClosed) {
			err = errors.Join(err, ended)
		}
	}()
	return lock.Run(ctx, fn)
}

// Leader returns the leader's claim, including its value, or ErrNoLeader if there is
// none. The leader may have changed when the answer arrives.
func Leader(ctx context.Context, c *client.Client, name string) (client.Claim, error) {
	holders, err := c.Holders(ctx, name)
	switch {
	case err != nil:
		return client.Claim{}, err
	case len(holders) == 0:
		return client.Claim{}, fmt.Errorf("leader of %q: %w", name, ErrNoLeader)
	}
	return holders[0], nil
}

// WatchLeader yields the current leader's claim, and then that of each new leader, until ctx
// ends or the loop exits. It may skip leaders that are soon replaced, but not the latest
// one. If it fails, it yields an error and stops. The error is that of ctx, ErrClosed, or
// the cluster's refusal.
func WatchLeader(ctx context.Context, c *client.Client, name string) iter.Seq2[client.Claim, error] {
	return func(yield func(client.Claim, error) bool) {
		for holders, err := range c.WatchHolders(ctx, name) {
			if err != nil {
				yield(client.Claim{}, err)
				return
			}
			if len(holders) > 0 && !yield(holders[0], nil) {
				return
			}
		}
	}
}

// isOutage reports whether an error says only that the cluster has not answered. The refusal of a full
// store is uncertain, too, but does not pass by itself.
func isOutage(err error) bool {
	return (errors.Is(err, client.ErrUnavailable) || errors.Is(err, client.ErrUncertain)) && !errors.Is(err, rpctypes.ErrNoSpace)
}

// withCause returns an error that also matches cause.
func withCause(err, cause error) error {
	if errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, cause)
}
