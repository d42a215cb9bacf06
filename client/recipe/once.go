package recipe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/job"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

var (
	// ErrInvalidTick means that a job's tick cannot be run as it was named, or that the recorded one is garbage or
	// far in the future. The text says what to do.
	ErrInvalidTick = job.ErrInvalidTick

	// ErrSkipped means that Once has not run a tick, and knows of no success either: a later tick has started,
	// or a run that is not tried again has failed or was interrupted.
	ErrSkipped = errors.New("skipped")
)

// Job names one tick of a scheduled job.
type Job struct {
	Name string // of its lock

	// Tick is the time for which the run is scheduled, in whole seconds. All processes must name the
	// same one, so take it from the schedule: for an hourly job, it is time.Now().Truncate(time.Hour).
	// It can be at most an hour ahead of this clock, because a recorded tick blocks all earlier ones.
	Tick time.Time

	// AtMostOnce says that nobody tries the tick again if its run fails or is interrupted.
	AtMostOnce bool
}

// Outcome says how far a [Run] has come.
type Outcome string

// These are the outcomes.
const (
	Running   Outcome = "running"
	Succeeded Outcome = "succeeded"
	Failed    Outcome = "failed"

	// Interrupted is a run whose lock ended before it recorded a result: it may have done
	// nothing or everything, or may still be at work.
	Interrupted Outcome = "interrupted"
)

// Run describes a run of a [Job]. Its times are in UTC, by the runner's clock.
type Run struct {
	Tick       time.Time
	AtMostOnce bool
	Owner      string // the runner's Config.Owner
	Token      fencing.Token
	Started    time.Time
	Ended      time.Time // zero unless it has succeeded or failed
	Outcome    Outcome
	Error      string // why it has failed

	// Skipped says that the caller has not run the job. The other fields then describe the run that caused
	// the skip: one of the same tick, or of a later one.
	Skipped bool
}

func runOf(r job.Run) Run {
	return Run{
		Tick:       r.Tick,
		AtMostOnce: r.AtMostOnce,
		Owner:      r.Owner,
		Token:      r.Token,
		Started:    r.Started,
		Ended:      r.Ended,
		Outcome:    Outcome(r.Outcome),
		Error:      r.Error,
		Skipped:    r.Skipped,
	}
}

// Once runs fn for one tick of a job, in one of all the processes that call it. fn runs under the job's lock,
// as with [client.Client.Do]. The other callers wait for it, and return its Run with Skipped set.
//
// Once a success is recorded, neither that tick nor an earlier one starts again, whatever clocks, restarts
// and elections do. Nor does a tick start after a later one has. If fn fails, or its process dies before
// the success is recorded, the next caller tries the same tick, unless either attempt sets AtMostOnce.
// A runner that is paused overlaps its successor, and only a fence stops its writes.
//
// Once returns nil only if this very tick has succeeded, here or elsewhere. Otherwise it returns fn's error, or
// [ErrSkipped]. A run counts as failed if ctx ends before fn returns, since fn may have stopped halfway. If the
// lock is lost before the result is recorded, the error matches ErrLost, and the outcome is Interrupted.
// The other errors are [ErrInvalidTick], and those of [client.Client.Lock].
//
// The last run is kept behind the job's lock, as the record "@run"; [LastRun] returns it.
func Once(ctx context.Context, c *client.Client, j Job, fn func(ctx context.Context, l *client.Lock) error) (Run, error) {
	run, err := job.Peek(ctx, c, job.Job(j))
	if !run.Skipped && (err == nil || errors.Is(err, client.ErrUnavailable) && ctx.Err() == nil) { // Lock waits out an outage
		run, err = lockAndRun(ctx, c, job.Job(j), fn)
	}
	if run.Skipped && (run.Outcome != keys.Succeeded || !run.Tick.Equal(j.Tick)) {
		err = fmt.Errorf("job %q at %s: %w: %s has started the tick %s, whose outcome is %q", j.Name,
			j.Tick.UTC().Format(time.RFC3339), ErrSkipped, run.Owner, run.Tick.Format(time.RFC3339), run.Outcome)
	}
	return runOf(run), err
}

// lockAndRun starts over if the lock is lost before a run has started.
func lockAndRun(ctx context.Context, c *client.Client, j job.Job, fn func(context.Context, *client.Lock) error) (job.Run, error) {
	for {
		lock, err := c.Lock(ctx, j.Name)
		if err != nil {
			return job.Run{}, err
		}
		run, err := runTick(ctx, lock, j, fn)
		if started := run.Token != 0; started || !errors.Is(lock.Err(), client.ErrLost) {
			return run, err
		}
	}
}

// runTick records the start of a run, calls fn, records its result, and unlocks. If the start
// cannot be recorded, it returns the zero Run.
func runTick(ctx context.Context, l *client.Lock, j job.Job, fn func(context.Context, *client.Lock) error) (job.Run, error) {
	ctx, cancel := l.Bind(ctx)
	defer cancel()
	defer l.Unlock(context.WithoutCancel(ctx)) // a loss after the result was recorded does not matter

	run, err := retryOutages(ctx, func() (job.Run, error) { return job.Start(ctx, l.KV(), j, l.Claims()[0].Owner) })
	if err != nil || run.Skipped {
		return run, err
	}
	return finishRun(l, run, cmp.Or(l.Run(ctx, fn), context.Cause(ctx)))
}

// finishRun records the result of a run, and keeps trying for as long as the lock lasts.
func finishRun(l *client.Lock, started job.Run, result error) (job.Run, error) {
	ctx := l.Context()
	run, err := retryOutages(ctx, func() (job.Run, error) { return job.Finish(ctx, l.KV(), result) })
	switch {
	case err == nil:
		return run, result
	case l.Err() != nil:
		err = l.Err()
	case errors.Is(err, client.ErrStale), errors.Is(err, client.ErrNotHeld): // the store has noticed the loss before the client
		err = fmt.Errorf("%w: %w", client.ErrLost, err)
	}
	started.Outcome = keys.Interrupted
	return started, errors.Join(result, fmt.Errorf("job %q has run, but its result may not be recorded: %w", l.Name(), err))
}

// retryOutages repeats an idempotent step until the cluster has answered it, or ctx ends.
func retryOutages(ctx context.Context, step func() (job.Run, error)) (job.Run, error) {
	var backoff wait.Backoff
	for {
		run, err := step()
		if !isOutage(err) || !backoff.Sleep(ctx) {
			return run, err
		}
	}
}

// LastRun returns the last run of the job with this name, without taking its lock. It returns the zero Run
// if there has been none.
func LastRun(ctx context.Context, c *client.Client, name string) (Run, error) {
	record, err := c.Peek(ctx, name, keys.RunKey)
	for err == nil && record.Found {
		run, err := keys.ParseRun(record.Value)
		if err != nil {
			return Run{}, fmt.Errorf("job %q: %w: %w", name, ErrInvalidTick, err)
		}
		holders, err := c.Holders(ctx, name)
		if err != nil {
			return Run{}, err
		}
		if run.Outcome != keys.Running || len(holders) > 0 && holders[0].Token == run.Token {
			return runOf(job.Run{Run: run}), nil
		}

		// The runner no longer has the lock. It was interrupted, unless it has recorded its result in the meantime.
		again, err := c.Peek(ctx, name, keys.RunKey)
		if err != nil {
			return Run{}, err
		}
		if again.Revision == record.Revision {
			return runOf(job.Run{Run: run.SeenWith(0)}), nil
		}
		record = again
	}
	return Run{}, err
}
