package recipe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

var (
	// ErrInvalidTick means that a job's schedule, zone or tick is invalid, or that the recorded tick is corrupt
	// or far in the future. The error message explains what to do.
	ErrInvalidTick = job.ErrInvalidTick

	// ErrSkipped means that Once did not run a tick and does not know it to have succeeded elsewhere. Either a
	// later tick has started, or a run that must not be retried has failed, was interrupted, or may have been
	// forgotten in a restore of the cluster.
	ErrSkipped = errors.New("skipped")
)

// Job describes a scheduled job. Set Cron or Every to the schedule on which your scheduler calls [Once].
//
// A call's tick is the most recent scheduled time. A call that is up to 5 s early, and closer to the next tick
// than to the previous one, counts as the next tick. The schedule is recorded with each run, so that "fencelock
// jobs" and the alert can tell when the job is overdue.
type Job struct {
	Name string // the name of the job's lock

	// Cron is a cron expression, such as "30 2 * * mon-fri" or "@daily". It has five fields, or six if the first is for
	// seconds, and may begin with "CRON_TZ=zone" in place of Zone. If it restricts both the day of the month and the
	// weekday, a day that matches either has a tick, and neither field may be "*/n". An expression that never fires is an error.
	Cron string

	// Every is the period of a job that starts once per period, at any time within it. It must be a number of seconds that
	// divides a minute, minutes that divide an hour, hours that divide a day, 1 day, or 7 days, which begin on a Thursday.
	Every time.Duration

	// Zone is the schedule's time zone; nil means UTC. It must not be [time.Local], which may differ from host to host.
	//
	// Daylight saving time is handled as in Debian's cron. If the job runs at fixed times of day, a skipped time ticks
	// when the clock jumps, and a repeated time ticks once. An expression whose minute or hour begins with "*" ticks
	// whenever the clock shows a matching time.
	//
	// Where assuming UTC could lose a run, Once requires a Zone or a Tick: for Cron if the host's time zone is
	// not UTC all year, and for a period of more than an hour if the host observes daylight saving time.
	Zone *time.Location

	// Tick is the time for which the run is scheduled, in whole seconds. Set it if your scheduler knows that time.
	// It takes precedence over the schedule, which is then optional; a job without one is expected to run daily.
	// All processes must pass the same tick, so never use a plain time.Now().
	// It can be at most an hour ahead of the local clock, because a recorded tick blocks all earlier ones.
	Tick time.Time

	// AtMostOnce prevents a tick from being retried if its run fails or is interrupted. After a restore of the cluster from
	// a snapshot that knows the job, it also skips the ticks up to the restore, because they may have run.
	AtMostOnce bool

	// MaxSilence and MaxDuration limit a run as those of [client.Options] do; by default there is no limit. A run
	// that reaches one is interrupted, whatever its function returns later, and the next caller gets the lock.
	// The Error that [LastRun] reports names the limit.
	MaxSilence, MaxDuration time.Duration
}

// Outcome is the state of a [Run]. It is a string.
type Outcome = keys.Outcome

// The outcomes of a run.
const (
	Running   Outcome = "running"
	Succeeded Outcome = "succeeded"
	Failed    Outcome = "failed"

	// Interrupted means that the run's lock ended before a result was recorded, or that its command was stopped
	// by a signal. The run may have done none, some or all of its work, or may still be running.
	Interrupted Outcome = "interrupted"
)

// Run describes a run of a [Job]. Its times are in UTC, by the runner's clock.
type Run struct {
	Tick       time.Time
	AtMostOnce bool

	Owner string // the runner's Config.Owner
	Token fencing.Token

	Started time.Time
	Ended   time.Time // zero until the run has recorded its outcome
	Outcome Outcome
	Error   string // why the run did not succeed, if that was recorded

	// Skipped reports that the caller did not run the job. The other fields then describe the run that caused
	// the skip: one of the same tick, or of a later one. After a restore, it may be the last one that is remembered.
	Skipped bool
}

// runOf returns the public form of a run. It omits the stored fields that only the protocol and the alert use, so they are free to change.
func runOf(r job.Run) Run {
	return Run{
		Tick:       r.Tick,
		AtMostOnce: r.AtMostOnce,
		Owner:      r.Owner,
		Token:      r.Token,
		Started:    r.Started,
		Ended:      r.Ended,
		Outcome:    r.Outcome,
		Error:      r.Error,
		Skipped:    r.Skipped,
	}
}

// Once runs fn for one tick of a job, in only one of the processes that call it. fn runs under the job's lock,
// as with [client.Client.Do], and is passed the tick in the job's zone. The other callers wait for that run and
// return it with Skipped set. Once is not a scheduler: call it whenever your scheduler fires.
//
// If fn returns nil while the lock is held, the run has succeeded, even if fn's context has ended. A function that stops
// early must therefore return an error, such as context.Cause(ctx). A panic is recorded as a failure and then propagated.
//
// After a success is recorded, neither that tick nor an earlier one starts again, regardless of clock changes,
// restarts and elections. Nor does a tick start after a later one has. If fn fails, or its process dies before
// the success is recorded, the next caller retries the tick, unless either attempt sets AtMostOnce. If ctx ends
// before fn is called, the tick is not used up, even with AtMostOnce. A paused runner can overlap with its
// successor, and only a fence stops its writes.
//
// Once returns nil only if this exact tick has succeeded, in this process or another. Otherwise it returns fn's
// error or [ErrSkipped]. Unless the store is full, Once keeps trying to record the start and the result for as
// long as it holds the lock, even after ctx has ended. If the lock is lost first, the error matches ErrLost and
// the outcome is Interrupted. Once waits for the lock or the cluster for at most the interval between this tick
// and the next, or an hour if the job has no schedule. After that the tick expires, and the error matches
// context.DeadlineExceeded. The other errors are [ErrInvalidTick] and those of [client.Client.Acquire].
//
// If the store is full, Once does not start a run, and returns [client.ErrFull] without waiting for room. If the store fills
// up during a run, a success waits for room until ctx or the lock ends. A failure does not, and its outcome is Interrupted.
//
// The last run is kept behind the job's lock, as the record "@run"; [LastRun] returns it.
func Once(ctx context.Context, c *client.Client, j Job, fn func(ctx context.Context, l *client.Lock, tick time.Time) error) (Run, error) {
	if err := (keys.Timeouts{MaxSilence: j.MaxSilence, MaxDuration: j.MaxDuration}).Check(); err != nil { // even if the tick is skipped
		return Run{}, fmt.Errorf("job %q: %w", j.Name, err)
	}
	if j.Zone == time.Local {
		return Run{}, fmt.Errorf("job %q: %w: time.Local may differ from host to host: load the zone by its name, such as Europe/Berlin",
			j.Name, ErrInvalidTick)
	}

	schedule, err := job.NewSchedule(j.Every, j.Cron, j.Zone)
	if err != nil {
		return Run{}, fmt.Errorf("job %q: %w", j.Name, err)
	}
	now := time.Now()
	tick, maxWait, err := schedule.Resolve(j.Tick, now, job.Offsets(now))
	if err != nil {
		return Run{}, fmt.Errorf("job %q: %w", j.Name, err)
	}

	due := job.Job{Name: j.Name, Schedule: schedule, Tick: tick, AtMostOnce: j.AtMostOnce}
	opts := client.Options{MaxSilence: j.MaxSilence, MaxDuration: j.MaxDuration}
	work := func(ctx context.Context, l *client.Lock) error { return fn(ctx, l, tick) }
	waiting, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()

	run, err := job.Peek(waiting, c, due)
	// Acquire waits out an outage.
	if !run.Skipped && (err == nil || (errors.Is(err, client.ErrUnavailable) && waiting.Err() == nil)) {
		run, err = lockAndRun(ctx, waiting, c, opts, due, work)
	}

	if started := run.Token != 0; !started && ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) && waiting.Err() != nil {
		return Run{}, fmt.Errorf("job %q: tick %s has expired after a wait of %v, and has not run here: %w",
			j.Name, tick.Format(time.RFC3339), maxWait, err)
	}
	switch {
	case run.Skipped && run.MayHaveForgotten(tick):
		err = fmt.Errorf("job %q at %s: %w: it runs at most once, and may have run before the cluster was restored at %s", j.Name,
			tick.Format(time.RFC3339), ErrSkipped, run.RestoredAt.Format(time.RFC3339))
	case run.Skipped && (run.Outcome != keys.Succeeded || !run.Tick.Equal(tick)):
		err = fmt.Errorf("job %q at %s: %w: %s has started the tick %s, whose outcome is %q", j.Name,
			tick.Format(time.RFC3339), ErrSkipped, run.Owner, run.Tick.Format(time.RFC3339), run.Outcome)
	}
	return runOf(run), err
}

// lockAndRun runs a tick under the job's lock, and starts over if the lock is lost before the run has started. The context
// waiting limits the wait for the lock, and ctx limits the run.
func lockAndRun(ctx, waiting context.Context, c *client.Client, opts client.Options, j job.Job,
	fn func(context.Context, *client.Lock) error,
) (job.Run, error) {
	for {
		lock, err := c.Acquire(waiting, j.Name, opts)
		if err != nil {
			return job.Run{}, err
		}

		var run job.Run
		var result error
		err = lock.Do(ctx, func(ctx context.Context, l *client.Lock) error {
			run, result = runTick(ctx, l, j, fn)
			return result
		})

		switch started := run.Token != 0; {
		case started && result == nil: // a loss after the result was recorded does not matter
			return run, nil
		case started, !errors.Is(err, client.ErrLost):
			return run, err
		}
	}
}

// runTick records the start of a run, calls fn, and records its result. If the start cannot be recorded, it returns the zero Run.
func runTick(ctx context.Context, l *client.Lock, j job.Job, fn func(context.Context, *client.Lock) error) (job.Run, error) {
	run, err := job.Recorder{Lock: l}.Start(j, l.Claim().Owner)
	if err != nil || run.Skipped {
		return run, err
	}
	if cause := cmp.Or(l.Err(), context.Cause(ctx)); cause != nil {
		return finishRun(ctx, l, run, fmt.Errorf("job %q: %w: %w", j.Name, job.ErrNeverRan, cause))
	}

	returned := false
	defer func() {
		if returned {
			return
		}

		p := recover()
		if p == nil {
			_, _ = finishRun(ctx, l, run, errors.New("the function has called runtime.Goexit"))
			return
		}
		_, _ = finishRun(ctx, l, run, fmt.Errorf("panic: %v", p))
		panic(p) // the stack still has the frames of the first panic
	}()

	result := fn(ctx, l)
	returned = true
	return finishRun(ctx, l, run, result)
}

// finishRun records the result of a run, and returns the values that Once should return.
func finishRun(ctx context.Context, l *client.Lock, started job.Run, result error) (job.Run, error) {
	run, err := job.Recorder{Lock: l}.Finish(ctx, result)
	switch {
	case err == nil:
		return run, result
	case l.Err() != nil:
		err = l.Err()
	case errors.Is(err, client.ErrStale), errors.Is(err, client.ErrNotHeld): // the store has noticed the loss before the client
		err = fmt.Errorf("%w: %w", client.ErrLost, err)
	}

	// sim:reached once: the lock is lost before the result is recorded
	// sim:reached once: the fence refuses a success; if result == nil || result == l.Err()
	started.Outcome = keys.Interrupted
	if errors.Is(result, err) { // the function has reported the loss already
		result, err = nil, result
	}
	return started, errors.Join(result, fmt.Errorf("job %q has run, but its result may not be recorded: %w", l.Name(), err))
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
		if run.Outcome != keys.Running || (len(holders) > 0 && holders[0].Token == run.Token) {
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
