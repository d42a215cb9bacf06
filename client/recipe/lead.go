package recipe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// ErrNoLeader means that the election has no leader at the moment.
var ErrNoLeader = errors.New("no leader")

// Election describes a candidacy for [Lead]. Only Name is required.
type Election struct {
	Name  string // the name of the lock; the same for all candidates
	Value []byte // what others see with [Leader] while this candidate leads, such as its address

	// MaxSilence is how long a leader may go without progress. It is at least a second; by default there is no limit.
	// A call that reaches the limit has failed, and the next candidate leads even if the call ignores its context.
	// [client.Options] says what counts as progress.
	MaxSilence time.Duration
}

// Lead takes part in an election until ctx ends. Whenever this process becomes the leader, Lead calls fn in a
// separate goroutine, with a context that carries the token. If leadership is lost, Lead cancels that context,
// waits for fn to return, and campaigns again. It waits out any outage, including a full store. A paused leader
// does not see its context end and can overlap with its successor; only a fence stops its writes.
//
// fn must keep running until its context ends. Returning nil before that is a mistake, so Lead resigns and returns an
// error. To stop for good, cancel ctx. For work that finishes, use [Once] or [client.Client.Do].
//
// If fn returns an error, panics, or reaches MaxSilence, Lead resigns, and campaigns again after a backoff that grows from
// about 1 s to 30 s. The failure is logged to Config.Logger or, without one, to [log/slog.Default].
//
// Lead never calls fn while an earlier call is still running. Without MaxSilence, a call that hangs stays the leader. A call
// that outlasts its leadership by a second is logged as a failure, and this process is not a candidate until it returns.
//
// When ctx ends, Lead waits for fn, resigns, and returns an error that matches ctx.Err. It does not wait for a
// call that has outlasted its leadership by a second. Lead also returns on errors that waiting cannot fix, such
// as a closed client, missing permissions, or TLS settings that have never worked. It never returns nil.
//
// An election is an exclusive lock. For a single term, acquire that lock yourself.
func Lead(ctx context.Context, c *client.Client, e Election, fn func(ctx context.Context, l *client.Lock) error) error {
	engine := core.Of(c)
	opts := client.Options{Value: e.Value, MaxSilence: e.MaxSilence, Labels: keys.Election.Labels()}
	backoff := wait.Backoff{Min: minRetryPause, Max: maxRetryPause}

	for {
		lock, err := retryWhileFull(ctx, engine, e.Name, func() (*client.Lock, error) { return c.Acquire(ctx, e.Name, opts) })
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return wait.WithCause(err, ctx.Err())
		case errors.Is(err, client.ErrLost):
			engine.Log.Warn("the place in an election was lost", "lock", e.Name, "error", err)
			wait.Sleep(ctx, campaignPause)
			continue
		default:
			return err
		}

		began := time.Now()
		var term *call // stays nil if the lock has ended already
		err = lock.Do(ctx, func(ctx context.Context, lock *client.Lock) error {
			term = startCall(ctx, lock, fn)
			return term.result()
		})
		ended := lock.Err()
		if time.Since(began) >= maxRetryPause {
			backoff.Reset()
		}

		pause := campaignPause
		switch {
		case ctx.Err() != nil:
			if err != nil && !errors.Is(err, ctx.Err()) { // the caller may treat the result as a clean stop
				failureLog(engine).Error("the leader has failed while it was stopping", "lock", e.Name, "error", err)
			}
			return wait.WithCause(cmp.Or(err, ctx.Err()), ctx.Err())
		case errors.Is(ended, client.ErrClosed):
			return err
		case err == nil:
			return fmt.Errorf("election %q: %w", e.Name, errReturnedEarly)
		case errors.Is(ended, client.ErrLost) && !errors.Is(ended, client.ErrOverdue) && !errors.Is(err, errStillRunning):
			// sim:reached Lead: it starts over after a loss
			engine.Log.Warn("the leadership was lost", "lock", e.Name, "error", err)
		default:
			pause = backoff.Next()
			failureLog(engine).Error("the leader has failed, and will campaign again", "lock", e.Name, "error", err)
		}

		wait.Sleep(ctx, pause)
		whileOpen, cancel := core.WithCancelOn(ctx, engine.Context())
		term.join(whileOpen)
		cancel()
	}
}

// campaignPause keeps a candidate that loses its lock at once from taking it thousands of times a second.
const campaignPause = 100 * time.Millisecond

// Leader returns the leader's claim, including its value, or ErrNoLeader if there is
// none. The leader may have changed by the time the result arrives.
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

// WatchLeader yields the leader's claim immediately and again whenever the leader changes, until ctx ends or the
// loop exits. When there is no leader, it yields the zero Claim, whose Token is 0, and no error.
//
// WatchLeader may skip short-lived states, but always yields the latest one. It yields nothing while the cluster
// is unavailable. On failure, it yields the error from [client.Client.WatchHolders] and stops.
func WatchLeader(ctx context.Context, c *client.Client, name string) iter.Seq2[client.Claim, error] {
	return func(yield func(client.Claim, error) bool) {
		for holders, err := range c.WatchHolders(ctx, name) {
			var leader client.Claim
			if len(holders) > 0 {
				leader = holders[0]
			}
			if !yield(leader, err) {
				return
			}
		}
	}
}
