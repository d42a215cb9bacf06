package job

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/watchdog"
	"github.com/fencelock/fencelock/internal/wait"
)

// Lock is the part of a *client.Lock that a [Recorder] needs.
type Lock interface {
	Context() context.Context
	Err() error
	KV() kv.KV
}

// Recorder records a run under a lock that this process holds.
//
// It waits out an outage for as long as the lock is held, even if its caller wants to stop: a start with an unknown outcome could use up
// the tick, and a successful run that is not recorded would be repeated. The wait does not count against the lock's limits.
type Recorder struct {
	Lock    Lock
	OnRetry func(error) // called before a step is first retried; may be nil
}

// Start is like the function [Start].
func (r Recorder) Start(job Job, owner string) (Run, error) {
	return r.record(r.Lock.Context(), false, func() (Run, error) { return Start(r.Lock.Context(), r.Lock.KV(), job, owner) })
}

// Finish is like the function [Finish]. A store stays full until an operator makes room, so Finish waits for
// room only to record a success, and only until ctx ends.
func (r Recorder) Finish(ctx context.Context, result error) (Run, error) {
	return r.record(ctx, result == nil, func() (Run, error) { return Finish(r.Lock.Context(), r.Lock.KV(), result) })
}

// record repeats an idempotent step for as long as it fails with a transient error. If the lock ends first, it returns the lock's Err.
func (r Recorder) record(ctx context.Context, waitForRoom bool, step func() (Run, error)) (Run, error) {
	l := r.Lock
	restart := watchdog.FromContext(l.Context()).Suspend()
	defer restart()

	var backoff wait.Backoff
	uncertain := false
	for first := true; l.Err() == nil; first = false { // Err reads the clock, so a run past a limit records nothing
		run, err := step()
		if err == nil {
			return run, nil
		}
		if l.Err() != nil {
			break
		}

		transient := errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			transient = waitForRoom && ctx.Err() == nil
		}
		if errors.Is(err, fencing.ErrUncertain) {
			uncertain = true
		} else if uncertain && !transient {
			err = fmt.Errorf("%w; an earlier attempt may have been applied: %w", err, fencing.ErrUncertain)
		}
		if !transient {
			return Run{}, err
		}

		if first && r.OnRetry != nil {
			r.OnRetry(err)
		}
		backoff.Sleep(l.Context())
	}
	return Run{}, l.Err()
}
