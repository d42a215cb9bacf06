package locks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
	_ "time/tzdata" // --zone must work on a host without a zone database

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/internal/job"
	"github.com/fencelock/fencelock/internal/keys"
)

// onceOptions are the flags of once.
type onceOptions struct {
	lockOptions
	every      string
	zone       string
	tick       string
	atMostOnce bool
	quiet      bool
	trust      bool
}

// NewOnceCommand returns "fencelock once".
func NewOnceCommand(a *app.App) *cobra.Command {
	o := &onceOptions{lockOptions: lockOptions{conflictCode: exitLocked}}
	cmd := &cobra.Command{
		Use:         "once NAME (--every PERIOD [--zone ZONE] | --tick TIME) -- COMMAND [ARGUMENT]...",
		Short:       "Run a scheduled command on only one of the hosts that start it",
		Long:        onceHelp,
		Example:     onceExample,
		Annotations: map[string]string{app.FailureCodeAnnotation: strconv.Itoa(exitLockFailure)},
		RunE: func(cmd *cobra.Command, args []string) error {
			names, command, _ := splitAtDash(cmd, args)
			if len(names) != 1 || len(command) == 0 {
				return app.Usagef(cmd, `want one NAME, then "--" and the command`)
			}
			tick, period, err := o.chooseTick(cmd, time.Now())
			if err != nil {
				return err
			}
			p, err := o.plan(a, cmd, names, command)
			if err != nil {
				return err
			}
			p.trustExitCode = o.trust
			p.job = &job.Job{Name: names[0], Tick: tick, AtMostOnce: o.atMostOnce}
			p.quiet = o.quiet
			if !p.try && p.wait == 0 {
				p.wait = period
			}
			return runLock(cmd.Context(), a, p)
		},
	}
	flags := cmd.Flags()
	o.addFlags(flags)
	flags.Lookup("wait").Usage = "how long to wait for the lock or the cluster (default: one period, or 1h with --tick)"
	flags.StringVar(&o.every, "every", "", `the job runs once in each `+"`PERIOD`"+`: a duration such as 5m or 1h, or "day"`)
	flags.StringVar(&o.zone, "zone", "", "the period counts in this time `ZONE`, such as Europe/Berlin or UTC")
	flags.StringVar(&o.tick, "tick", "", "the time for which the run is scheduled, such as 2026-01-31T02:00:00Z")
	flags.BoolVar(&o.atMostOnce, "at-most-once", false, "nobody tries the tick again if its run fails or is interrupted")
	flags.BoolVar(&o.trust, "trust-exit-code", false, "exit code 0 is a success even after fencelock has received a signal such as SIGTERM")
	flags.BoolVarP(&o.quiet, "quiet", "q", false, "say nothing about waiting, or about a tick that has already succeeded")
	return cmd
}

// chooseTick returns the tick that the flags name, in UTC, and its period. The client checks the tick's range.
func (o *onceOptions) chooseTick(cmd *cobra.Command, now time.Time) (tick time.Time, period time.Duration, err error) {
	var zone *time.Location
	if cmd.Flags().Changed("zone") {
		zone, err = time.LoadLocation(o.zone)
		if err != nil || o.zone == "" || zone == time.Local {
			return time.Time{}, 0, app.Usagef(cmd, "--zone %q: unknown zone: want a name such as Europe/Berlin or UTC", app.Shorten(o.zone))
		}
	}
	every := cmd.Flags().Changed("every")
	switch {
	case every == cmd.Flags().Changed("tick"):
		return time.Time{}, 0, app.Usagef(cmd, "give either --every, such as 1h for an hourly job, or --tick")
	case o.every == "day":
		period, zone = 24*time.Hour, cmp.Or(zone, now.Location())
	case every:
		period, err = time.ParseDuration(o.every)
		if err != nil || period < time.Second {
			return time.Time{}, 0, app.Usagef(cmd, `--every %q: want whole seconds, at least 1s, as in 90s, 5m or 1h; or "day"`,
				app.Shorten(o.every))
		}
	default:
		tick, err = time.Parse(time.RFC3339, o.tick)
		if err != nil || tick.Nanosecond() != 0 {
			return time.Time{}, 0, app.Usagef(cmd, "--tick %q: want whole seconds and a time zone, as in 2026-01-31T02:00:00Z",
				app.Shorten(o.tick))
		}
		if tick.IsZero() { // Schedule would take it for no tick at all
			return time.Time{}, 0, app.Usagef(cmd, "%w: pass the time for which the run is scheduled", job.ErrInvalidTick)
		}
	}
	if tick, period, err = job.Schedule(tick.UTC(), period, zone, now); err != nil {
		return time.Time{}, 0, app.Usagef(cmd, "%w", err)
	}
	return tick, period, nil
}

// lockJob acquires the job's lock, unless the tick is known to be skipped. If the cluster is
// away, it waits for the lock: runJob decides.
func (p *lockPlan) lockJob(ctx context.Context, c *client.Client) (*holding, error) {
	run, err := job.Peek(ctx, c, *p.job)
	switch {
	case run.Skipped:
		return nil, p.skipped(run)
	case err != nil && (p.try || !errors.Is(err, client.ErrUnavailable)):
		return nil, err
	}
	h, err := p.lock(ctx, c)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("%v: tick %s has expired after a wait of %v, and has not run here: %w",
			p, p.job.Tick.Format(time.RFC3339), p.wait, err)
	}
	return h, err
}

// skipped returns the exit code and the message for a tick that is skipped because of run. The
// code is 0 only if this very tick has succeeded.
func (p *lockPlan) skipped(run job.Run) error {
	why := fmt.Errorf("%v: %s", p, diagnose.RunOf(run.Run).WhySkipped(p.job.Tick))
	switch {
	case run.Tick.After(p.job.Tick):
		return &app.ExitError{Code: exitSuperseded, Err: why}
	case run.Outcome != keys.Succeeded:
		return &app.ExitError{Code: exitNotRetried, Err: fmt.Errorf("%w; it runs at most once", why)}
	case p.quiet:
		return &app.ExitError{Code: app.ExitOK}
	}
	return &app.ExitError{Code: app.ExitOK, Err: why}
}

// runJob is like runCommand, but records the start and the outcome of the run. Once the outcome
// is recorded, a loss of the lock no longer matters.
func (h *holding) runJob(a *app.App, signals <-chan os.Signal) error {
	var result supervisor.Result
	defer func() {
		note, _ := h.release()
		notes := append(result.Notes, note)
		if err := result.Flush(); err != nil { // only a warning: a failure would repeat the work on every host
			notes = append(notes, fmt.Sprintf("%v: %v", h.plan, err))
		}
		a.Note(notes...)
	}()
	recorder := job.Recorder{Lock: h.Lock, OnRetry: func(err error) {
		a.Note(fmt.Sprintf("%v: record the run: %v; still trying", h.plan, err))
	}}

	run, err := recorder.Start(*h.plan.job, h.Claims()[0].Owner)
	switch {
	case err != nil:
		return h.recordError(err, "the command was not started")
	case run.Skipped:
		return h.plan.skipped(run)
	}
	select {
	case received := <-signals:
		failure := fmt.Errorf("%w: a signal (%v) came before the command was started", job.ErrNeverRan, received)
		exit := &app.ExitError{Code: 128 + int(received.(syscall.Signal)), Err: fmt.Errorf("%v: %w", h.plan, failure)}
		return h.finishRun(recorder, signals, failure, exit)
	default:
	}

	result, failure := h.supervise(a, signals)
	exit := h.exit(result.Code, result.Lost, failure)
	if result.Lost != nil { // the run stays interrupted: a command may well exit with 0 on SIGTERM
		return exit
	}

	switch {
	case !result.Started:
		failure = fmt.Errorf("%w: %w", job.ErrNeverRan, failure)
	case failure != nil:
	case result.Code != 0 && result.Stopped != 0:
		failure = fmt.Errorf("%w: exit code %d after a signal (%v)", job.ErrInterrupted, result.Code, syscall.Signal(result.Stopped))
	case result.Code != 0:
		failure = fmt.Errorf("exit code %d", result.Code)
	case result.Stopped != 0 && !h.plan.trustExitCode:
		failure = fmt.Errorf("%w: the command exited with 0 after a signal (%v)", job.ErrInterrupted, syscall.Signal(result.Stopped))
		const advice = "it may have done only part of its work; if it always finishes before it exits with 0, pass --trust-exit-code"
		exit = &app.ExitError{Code: 128 + result.Stopped, Err: fmt.Errorf("%v: %w; %s", h.plan, failure, advice)}
	}
	return h.finishRun(recorder, signals, failure, exit)
}

// finishRun records the outcome of a run, and returns exit unless that fails. A signal ends the wait for room in a full store.
func (h *holding) finishRun(recorder job.Recorder, signals <-chan os.Signal, failure, exit error) error {
	ctx, cancel := context.WithCancel(context.Background())
	var listener sync.WaitGroup
	listener.Go(func() {
		select {
		case <-signals:
			cancel()
		case <-ctx.Done():
		}
	})
	_, err := recorder.Finish(ctx, failure)
	cancel()
	listener.Wait()
	switch {
	case err == nil:
		return exit
	case failure != nil:
		return h.recordError(err, fmt.Sprintf("the command has failed (%v), but that may not be recorded", failure))
	}
	return h.recordError(err, "the command has succeeded, but that may not be recorded, so the tick may run again")
}

// recordError adds its consequence to an error of the recorder, and the exit code if the lock is gone.
func (h *holding) recordError(err error, consequence string) error {
	if app.IsAny(err, client.ErrLost, client.ErrStale, client.ErrNotHeld) {
		return h.lostError(err, consequence)
	}
	return fmt.Errorf("%w; %s", err, consequence)
}

const onceHelp = `Run a scheduled command on only one of the hosts that start it.

Put the same line into the crontab of every host. They all name the same tick: the time
for which the run is scheduled. One of them runs COMMAND under the lock NAME, and records
the outcome. The others wait for it, and then skip the tick. "fencelock jobs" shows the
last run of each job, and "fencelock history NAME" the earlier ones.

With --every 1h, the tick is the current time, rounded down to a whole hour. A start that
is up to 5 s early, and at most half a period, counts for the coming tick. The period must
not be longer than the time between two runs, and all hosts must start within the same
one. For a daily, weekly or monthly job, use --every day: its tick is the last midnight.
--tick names the tick itself, at most an hour ahead.

A period counts in UTC, unless --zone names the time zone of the schedule. Like a crontab,
24h and the periods that divide it, such as 5m or 12h, follow that zone's clock when summer
time begins or ends. Other periods count from 1970, and only in UTC. "day" is 24h in this
machine's zone, unless --zone is given; so give it if the hosts are in different zones.

If this machine's clock changes within a year, a period of more than 1h needs --zone, or a
run could be lost. Name the zone of the schedule, or UTC for starts at fixed intervals.

A tick expires: if the lock is held or the cluster is unavailable for a whole period, or
for an hour with --tick, fencelock fails with a message. --wait changes that time.

Exit code 0 of COMMAND is a success. Once a success is recorded, the tick never starts
again. Nor does a tick start after a later one has.

But if fencelock has received SIGTERM, SIGINT, SIGHUP or SIGQUIT, COMMAND may have stopped
halfway: the run counts as interrupted, and the exit code is 128 plus the signal. Pass
--trust-exit-code if COMMAND exits with 0 only when its work is done. fencelock cannot see
a signal that goes to COMMAND alone, as Ctrl-C does while COMMAND has the terminal. A run
that reaches --max-silence or --max-duration before COMMAND exits never succeeds.

If COMMAND fails, or its host dies before the success is recorded, the next host tries the
same tick. With --at-most-once, none does, unless COMMAND could not even be started.
If the outcome cannot be recorded because the cluster is away, fencelock says so, and keeps
trying while the lock lasts. If the store is full, a success waits for room or a signal.

A runner that is paused for longer than --ttl can overlap its successor: when it wakes up,
COMMAND goes on until fencelock notices. Only a fence stops its writes, so pass
FENCELOCK_SEQUENCER to whatever COMMAND writes to.

Waiting, signals, limits, the loss of the lock and the environment of COMMAND are as in
"fencelock lock --help". COMMAND also gets FENCELOCK_TICK, such as 2026-01-31T02:00:00Z.
Under cron, many programs buffer their output, and --max-silence sees only what they flush.

A host that skips the tick says on standard error who ran it, when, and with what outcome.
cron mails all output: with --quiet, waiting and a skip with exit code 0 print nothing.

Exit codes:

  0     the tick has succeeded, here or elsewhere
  COMMAND's own if it has failed here, or 128+n if signal n ended it
  121   skipped: a later tick has started, and this one may never have run
  122   skipped: the tick has failed or was interrupted, and runs at most once
  123   the lock was lost or reached a limit before the outcome was recorded
  124   the tick has expired, or --try has found the lock held; -E changes this code
  125   fencelock failed, found no cluster in time, or was used incorrectly
  126   COMMAND cannot be executed
  127   COMMAND was not found`

const onceExample = `  fencelock once cron/backup --every 1h --quiet -- backup
  fencelock once cron/invoices --every day --at-most-once -- ./send-invoices.sh
  fencelock once cron/sync --every 6h --zone Europe/Berlin -- ./sync.sh
  fencelock once reports --tick 2026-01-31T02:00:00Z -- sh -c 'report $FENCELOCK_TICK'`
