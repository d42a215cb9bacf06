package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

// MaxTickAhead is how far a tick may be ahead of the caller's clock. A recorded tick blocks all
// earlier ones, so ticks far in the future are refused.
const MaxTickAhead = time.Hour

var (
	// ErrInvalidTick means that a job's tick cannot be run as it was named, or that the recorded one is garbage or
	// far in the future. The text says what to do.
	ErrInvalidTick = errors.New("invalid tick")

	// ErrSkipped means that Once has not run a tick, and knows of no success either: a later tick has started,
	// or a run that is not tried again has failed or was interrupted.
	ErrSkipped = errors.New("skipped")

	// ErrNotStarted means that FinishRun was called with a sequencer that has started no run.
	ErrNotStarted = errors.New("no run was started with this token")
)

// Job names one tick of a scheduled job.
type Job struct {
	Name string // of its lock

	// Tick is the time for which the run is scheduled, in whole seconds. All processes must name the
	// same one, so take it from the schedule: for an hourly job, it is time.Now().Truncate(time.Hour).
	Tick time.Time

	// AtMostOnce says that nobody tries the tick again if its run fails or is interrupted.
	AtMostOnce bool
}

// These are the outcomes of a [Run].
const (
	Running     = keys.Running
	Succeeded   = keys.Succeeded
	Failed      = keys.Failed
	Interrupted = keys.Interrupted // its lock has ended before it recorded a result
)

// Run describes a run of a [Job].
type Run struct {
	keys.Run

	// Skipped says that the caller has not run the job. The other fields then describe the run that caused
	// the skip: one of the same tick, or of a later one.
	Skipped bool
}

// Once runs fn for one tick of a job, in one of all the processes that call it. fn runs under the job's lock,
// as with [Client.Do]. The other callers wait for it, and return its Run with Skipped set.
//
// Once a success is recorded, neither that tick nor an earlier one starts again, whatever clocks, restarts
// and elections do. Nor does a tick start after a later one has. If fn fails, or its process dies before
// the success is recorded, the next caller tries the same tick, unless either attempt sets AtMostOnce.
// A runner that is paused overlaps its successor, and only a fence stops its writes.
//
// Once returns nil only if this very tick has succeeded, here or elsewhere. Otherwise it returns fn's error, or
// [ErrSkipped]. A run counts as failed if ctx ends before fn returns, since fn may have stopped halfway. If the
// lock is lost before the result is recorded, the error matches ErrLost, and the outcome is Interrupted.
// The other errors are [ErrInvalidTick], and those of [Client.Lock].
//
// The last run is kept behind the job's lock, as the record [keys.RunKey]; [Client.Inspect] returns it.
func (l locker) Once(ctx context.Context, job Job, fn func(ctx context.Context, l *Lock) error) (Run, error) {
	run, err := l.client.PeekRun(ctx, job)
	if !run.Skipped && (err == nil || errors.Is(err, ErrUnavailable)) {
		run, err = l.lockAndRun(ctx, job, fn)
	}
	if run.Skipped && (run.Outcome != Succeeded || !run.Tick.Equal(job.Tick)) {
		err = fmt.Errorf("job %q at %s: %w: %s has started the tick %s, whose outcome is %q", job.Name,
			job.Tick.UTC().Format(time.RFC3339), ErrSkipped, run.Owner, run.Tick.Format(time.RFC3339), run.Outcome)
	}
	return run, err
}

// lockAndRun starts over if the lock is lost before a run has started.
func (l locker) lockAndRun(ctx context.Context, job Job, fn func(context.Context, *Lock) error) (Run, error) {
	for {
		lock, err := l.Lock(ctx, job.Name)
		if err != nil {
			return Run{}, err
		}
		run, err := lock.runTick(ctx, job, fn)
		if started := run.Token != 0; started || !errors.Is(lock.Err(), ErrLost) {
			return run, err
		}
	}
}

// runTick records the start of a run, calls fn, records its result, and unlocks. If the start
// cannot be recorded, it returns the zero Run.
func (l *Lock) runTick(ctx context.Context, job Job, fn func(context.Context, *Lock) error) (Run, error) {
	ctx, cancel := l.Bind(ctx)
	defer cancel()
	defer l.Unlock(context.WithoutCancel(ctx)) // a loss after the result was recorded does not matter

	run, err := retryOutages(ctx, func() (Run, error) { return startRun(ctx, l.kv, job, l.session.client.config.Owner) })
	if err != nil || run.Skipped {
		return run, err
	}
	return l.finishRun(run, cmp.Or(l.call(ctx, fn), context.Cause(ctx)))
}

// finishRun records the result of a run, and keeps trying for as long as the lock lasts.
func (l *Lock) finishRun(started Run, result error) (Run, error) {
	ctx := l.Context()
	run, err := retryOutages(ctx, func() (Run, error) { return finishRun(ctx, l.kv, result) })
	switch {
	case err == nil:
		return run, result
	case l.Err() != nil:
		err = l.Err()
	case errors.Is(err, ErrStale), errors.Is(err, ErrNotHeld):
		err = l.claimGone(context.WithoutCancel(ctx))
	}
	started.Outcome = keys.Interrupted
	return started, errors.Join(result, fmt.Errorf("job %q has run, but its result may not be recorded: %w", l.Name(), err))
}

// retryOutages repeats an idempotent step until the cluster has answered it, or ctx ends.
func retryOutages(ctx context.Context, step func() (Run, error)) (Run, error) {
	var backoff wait.Backoff
	for {
		run, err := step()
		if !isOutage(err) || !backoff.Sleep(ctx) {
			return run, err
		}
	}
}

// PeekRun is the first step of [Client.Once], for programs that take the job's lock in another way. If the
// result is Skipped, there is nothing to do. Otherwise, take the lock and call [Client.StartRun].
func (c *Client) PeekRun(ctx context.Context, job Job) (Run, error) {
	if err := job.check(); err != nil {
		return Run{}, err
	}
	record, err := c.Peek(ctx, job.Name, keys.RunKey)
	if err != nil || !record.Found {
		return Run{}, err
	}
	last, skip, err := job.decide(record.Value)
	if err != nil || !skip || last.Outcome == keys.Running { // it may still fail, so wait for the lock
		return Run{}, err
	}
	return Run{Run: last, Skipped: true}, nil
}

// StartRun records that the holder of the job's lock starts a run. If the result is Skipped, it must not run
// the job. Otherwise, it runs the job and calls [Client.FinishRun]. Both are safe to repeat. Their errors
// are [ErrInvalidTick] and those of [kv.KV].
func (c *Client) StartRun(ctx context.Context, seq fencing.Sequencer, job Job) (Run, error) {
	records, err := c.KV(seq)
	if err := cmp.Or(err, job.check()); err != nil {
		return Run{}, err
	}
	if seq.Lock != job.Name {
		return Run{}, fmt.Errorf("job %q: %w: %v belongs to another lock", job.Name, ErrWrongGuard, seq)
	}
	holder, err := c.Leader(ctx, job.Name)
	if err != nil && !errors.Is(err, ErrNoLeader) { // the fence refuses a caller that is not this holder
		return Run{}, err
	}
	return startRun(ctx, records, job, holder.Owner)
}

// FinishRun records the result of the run that [Client.StartRun] has started with the same sequencer: a
// success if result is nil. It does not release the lock. If there is no such run, it returns [ErrNotStarted].
func (c *Client) FinishRun(ctx context.Context, seq fencing.Sequencer, result error) (Run, error) {
	records, err := c.KV(seq)
	if err != nil {
		return Run{}, err
	}
	return finishRun(ctx, records, result)
}

// startRun starts at most one run with each token, so a late duplicate can neither undo its result nor
// finish another one.
func startRun(ctx context.Context, records *kv.KV, job Job, owner string) (run Run, _ error) {
	token := records.Sequencer().Token
	err := records.Update(ctx, func(tx *Tx) error {
		value, err := tx.Get(keys.RunKey)
		if err != nil {
			return err
		}
		if value != nil {
			last, skip, err := job.decide(value)
			repeated := last.Token == token
			switch {
			case err != nil:
				return err
			case repeated && !last.Tick.Equal(job.Tick):
				return fmt.Errorf("job %q: %w: token %v has run %s: release the lock, and acquire it again for each tick",
					job.Name, ErrInvalidTick, token, last.Tick.Format(time.RFC3339))
			case skip || repeated:
				run = Run{Run: last.SeenWith(token), Skipped: !repeated || last.Outcome != keys.Running}
				return nil
			}
		}
		run = Run{Run: keys.Run{
			Tick:       job.Tick.UTC(),
			Owner:      keys.Abridge(owner),
			Token:      token,
			AtMostOnce: job.AtMostOnce,
			Started:    core.Now(),
			Outcome:    keys.Running,
		}}
		return tx.Put(keys.RunKey, run.Encode())
	})
	if err != nil {
		return Run{}, err
	}
	return run, nil
}

func finishRun(ctx context.Context, records *kv.KV, result error) (run Run, _ error) {
	seq := records.Sequencer()
	err := records.Update(ctx, func(tx *Tx) error {
		value, err := tx.Get(keys.RunKey)
		if err != nil {
			return err
		}
		run.Run, _ = keys.ParseRun(value)
		switch {
		case run.Token != seq.Token:
			return fmt.Errorf("finish the run of %v: %w", seq, ErrNotStarted)
		case run.Outcome != keys.Running: // this call is a repetition
			return nil
		case result != nil:
			run.Outcome, run.Error = keys.Failed, keys.Abridge(result.Error())
		default:
			run.Outcome = keys.Succeeded
		}
		run.Ended = core.Now()
		return tx.Put(keys.RunKey, run.Encode())
	})
	if err != nil {
		return Run{}, err
	}
	return run, nil
}

// decide parses the record of the last run, and reports whether that keeps the job's tick from running.
func (j Job) decide(record []byte) (last keys.Run, skip bool, err error) {
	last, err = keys.ParseRun(record)
	if err == nil && time.Until(last.Tick) > 2*MaxTickAhead {
		err = fmt.Errorf("%s has run it for %s, which is far ahead of this clock", last.Owner, last.Tick.Format(time.RFC3339))
	}
	if err != nil {
		cure := fmt.Sprintf("fencelock lock %[1]s -- fencelock kv del %[1]s %[2]s", j.Name, keys.RunKey)
		return keys.Run{}, false, fmt.Errorf("job %q: %w: %w; if that is a mistake, run %q", j.Name, ErrInvalidTick, err, cure)
	}
	final := last.Outcome == keys.Succeeded || last.AtMostOnce || j.AtMostOnce
	return last, j.Tick.Before(last.Tick) || j.Tick.Equal(last.Tick) && final, nil
}

func (j Job) check() error {
	if err := keys.CheckName(j.Name); err != nil {
		return err
	}
	tick := j.Tick.UTC().Format(time.RFC3339Nano)
	switch {
	case j.Tick.Unix() <= 0:
		return fmt.Errorf("job %q: %w: %s: pass the time for which the run is scheduled", j.Name, ErrInvalidTick, tick)
	case j.Tick.Nanosecond() != 0:
		return fmt.Errorf("job %q: %w: %s has a fraction of a second, so each process would name another one; "+
			"take it from the schedule, as in time.Now().Truncate(time.Hour)", j.Name, ErrInvalidTick, tick)
	case time.Until(j.Tick) > MaxTickAhead:
		return fmt.Errorf("job %q: %w: %s is more than an hour ahead, and would keep all ticks before it from running",
			j.Name, ErrInvalidTick, tick)
	}
	return nil
}
