// Package job records the runs of scheduled jobs behind their locks, and decides which ticks may run. It exposes the
// three steps of recipe.Once, [Peek], [Start] and [Finish], so that the command line and the HTTP API can perform them
// under a lock that is held elsewhere. A process that holds the lock itself performs the last two through a [Recorder].
package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxTickAhead is how far a tick may be ahead of the caller's clock.
const MaxTickAhead = time.Hour

var (
	// ErrInvalidTick means that a schedule or a tick cannot be used, or that the recorded tick is garbage or far ahead.
	ErrInvalidTick = errors.New("invalid tick")

	// ErrNotStarted means that Finish was called with a token that has started no run.
	ErrNotStarted = errors.New("no run was started with this token")

	// ErrInterrupted marks a result that Finish records as an interruption rather than a failure.
	ErrInterrupted = errors.New("interrupted")

	// ErrNeverRan marks a result that Finish records as a failure that does not use up the tick, even with AtMostOnce.
	ErrNeverRan = errors.New("nothing was run")
)

// Job names one tick of a scheduled job. Its fields are explained at recipe.Job.
type Job struct {
	Name       string
	Schedule   Schedule // recorded with the run; may be zero
	Tick       time.Time
	AtMostOnce bool

	// CannotRun says that the caller only records a failed start, with [ErrNeverRan]. The tick then stays open even if the
	// caller dies between [Start] and [Finish]. The attempt is skipped if another one has run the tick, whose outcome says more.
	CannotRun bool
}

// Run describes a run of a [Job].
type Run struct {
	keys.Run

	// Skipped says that the caller must not run the job. The other fields then describe the run that caused
	// the skip: one of the same tick, or of a later one. After a restore, it may be the last one that is remembered.
	Skipped bool
}

// Peeker reads a record without its lock, as a *client.Client does.
type Peeker interface {
	Peek(ctx context.Context, lock, key string) (kv.Record, error)
}

// Peek reports whether a tick must be skipped, without taking the job's lock. If not, the caller takes the lock and calls [Start].
func Peek(ctx context.Context, c Peeker, job Job) (Run, error) {
	if err := job.check(); err != nil {
		return Run{}, err
	}

	record, err := c.Peek(ctx, job.Name, keys.RunKey)
	if err != nil || !record.Found {
		return Run{}, err
	}

	last, skip, err := job.decide(record.Value)
	if err != nil || !skip || last.Outcome == keys.Running { // a running job may still fail, so wait for the lock
		return Run{}, err
	}
	// sim:reached once: a tick is skipped without the lock
	return Run{Run: last, Skipped: true}, nil
}

// Start records that the holder of the job's lock is starting a run. If the result is Skipped, the caller must not run
// the job. Otherwise, the caller runs the job and calls [Finish]. The errors are [ErrInvalidTick] and those of [kv.KV].
//
// Start is safe to retry: it starts at most one run per token, so a late duplicate can neither undo that
// run's result nor finish another run.
func Start(ctx context.Context, records kv.KV, job Job, owner string) (run Run, _ error) {
	if err := job.check(); err != nil {
		return Run{}, err
	}
	seq := records.Sequencer()
	if seq.Lock != job.Name {
		return Run{}, fmt.Errorf("job %q: %w: %v belongs to another lock", job.Name, fencing.ErrWrongGuard, seq)
	}

	token := seq.Token
	err := records.Update(ctx, func(_ context.Context, tx kv.Tx) error {
		value, err := tx.Get(keys.RunKey)
		if err != nil {
			return err
		}

		var previous keys.Run
		if value != nil {
			last, skip, err := job.decide(value)
			// sim:reached once: a tick is tried again; if !skip && last.Token != token && last.Tick.Equal(job.Tick)
			repeated := last.Token == token
			switch {
			case err != nil:
				return err
			case repeated && !last.Tick.Equal(job.Tick):
				return fmt.Errorf("job %q: %w: token %v has run %s: release the lock, and acquire it again for each tick",
					job.Name, ErrInvalidTick, token, last.Tick.Format(time.RFC3339))
			case skip || repeated:
				// sim:reached once: a tick is skipped under the lock
				run = Run{Run: last.SeenWith(token), Skipped: !repeated || last.Outcome != keys.Running}
				return nil
			}
			previous = last
		}

		started := core.Now()
		overdueAt, nextBy := job.Schedule.deadlines(job.Tick, started)
		// Only a success postpones the recorded deadline, but a new schedule may bring it forward.
		if !previous.OverdueAt.IsZero() && (previous.Schedule == job.Schedule.String() || previous.OverdueAt.Before(overdueAt)) {
			overdueAt = previous.OverdueAt
		}

		run = Run{Run: keys.Run{
			Tick:       job.Tick.UTC(),
			Owner:      keys.Abridge(owner),
			Token:      token,
			AtMostOnce: job.AtMostOnce,
			Started:    started,
			Outcome:    keys.Running,
			Schedule:   job.Schedule.String(),
			NextBy:     nextBy,

			FirstStarted: cmp.Or(previous.FirstStarted, started),
			LastSuccess:  previous.LastSuccess,
			OverdueAt:    overdueAt,
		}}
		if job.CannotRun {
			run.NeverRan = true
			run.AtMostOnce = false
		}
		if !job.Tick.After(previous.RestoredAt) {
			run.RestoredAt = previous.RestoredAt
		}
		if job.Schedule.text != "" {
			run.NextTick = job.Schedule.next(job.Tick)
		}
		if job.Schedule.zone != nil {
			run.Zone = keys.Abridge(job.Schedule.zone.String())
			_, run.Offset = run.NextTick.In(job.Schedule.zone).Zone()
		}
		return kvstore.PutRun(tx, run.Run)
	})
	if err != nil {
		return Run{}, err
	}
	return run, nil
}

// Finish records the result of the run that was started with the same token: a success if result is nil, an
// interruption if it matches [ErrInterrupted], and otherwise a failure. It is safe to retry, and does not
// release the lock. If there is no such run, it returns [ErrNotStarted].
func Finish(ctx context.Context, records kv.KV, result error) (run Run, _ error) {
	seq := records.Sequencer()
	err := records.Update(ctx, func(_ context.Context, tx kv.Tx) error {
		value, err := tx.Get(keys.RunKey)
		if err != nil {
			return err
		}

		run.Run, _ = keys.ParseRun(value)
		switch {
		case run.Token != seq.Token:
			return fmt.Errorf("finish the run of %v: %w", seq, ErrNotStarted)
		case run.Outcome != keys.Running: // this call is a retry
			return nil
		case errors.Is(result, ErrInterrupted):
			run.Outcome, run.Error = keys.Interrupted, keys.Abridge(result.Error())
		case result != nil:
			run.Outcome, run.Error = keys.Failed, keys.Abridge(result.Error())
		default:
			// sim:reached once: a success is recorded
			run.Outcome = keys.Succeeded
		}
		if errors.Is(result, ErrNeverRan) {
			run.NeverRan = true
			run.AtMostOnce = false
		}

		run.Ended = core.Now()
		if run.Outcome == keys.Succeeded {
			run.LastSuccess = run.Ended
			took := max(run.Ended.Sub(run.Started), 0)
			run.OverdueAt = run.NextBy.Add(2 * took) // the next run may have to wait for this one, or be slower
		}
		return kvstore.PutRun(tx, run.Run)
	})
	if err != nil {
		return Run{}, err
	}
	return run, nil
}

// decide parses the record of the last run, and reports whether that run keeps the job's tick from running.
func (j Job) decide(record []byte) (last keys.Run, skip bool, err error) {
	last, err = keys.ParseRun(record)
	if err == nil && time.Until(last.Tick) > 2*MaxTickAhead {
		err = fmt.Errorf("%s has run it for %s, which is far ahead of this clock", last.Owner, last.Tick.Format(time.RFC3339))
	}
	if err != nil {
		cure := shell.Command("jobs forget", []string{j.Name})
		return keys.Run{}, false, fmt.Errorf(`job %q: %w: %w; if that is a mistake, run "%s"`, j.Name, ErrInvalidTick, err, cure)
	}

	if (last.AtMostOnce || j.AtMostOnce) && last.MayHaveForgotten(j.Tick) {
		return last, true, nil
	}
	final := last.Outcome == keys.Succeeded || last.AtMostOnce || ((j.AtMostOnce || j.CannotRun) && !last.NeverRan)
	return last, j.Tick.Before(last.Tick) || (j.Tick.Equal(last.Tick) && final), nil
}

func (j Job) check() error {
	if err := fencing.CheckName(j.Name); err != nil {
		return err
	}

	tick := j.Tick.UTC().Format(time.RFC3339Nano)
	switch {
	case j.Tick.Unix() <= 0:
		return fmt.Errorf("job %q: %w: %s: pass the time for which the run is scheduled", j.Name, ErrInvalidTick, tick)
	case j.Tick.Nanosecond() != 0:
		return fmt.Errorf("job %q: %w: %s has a fraction of a second, so each process would name another one; "+
			"take it from the schedule, or give the job's schedule instead", j.Name, ErrInvalidTick, tick)
	case time.Until(j.Tick) > MaxTickAhead:
		return fmt.Errorf("job %q: %w: %s is more than an hour ahead, and would keep all ticks before it from running",
			j.Name, ErrInvalidTick, tick)
	}
	return nil
}
