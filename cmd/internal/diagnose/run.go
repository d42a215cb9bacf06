package diagnose

import (
	"fmt"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Run is a run of a scheduled job.
type Run struct {
	Tick       time.Time     `json:"tick" doc:"The time for which the run was scheduled."`
	Outcome    keys.Outcome  `json:"outcome" enum:"running,succeeded,failed,interrupted" doc:"Interrupted means that the lock ended first, or a signal stopped the command."`
	Owner      string        `json:"owner" doc:"The owner of the lock under which it ran."`
	Token      fencing.Token `json:"token" doc:"The fencing token with which it ran."`
	AtMostOnce bool          `json:"at_most_once" doc:"If true, the tick is not retried after a failure or an interruption."`
	Started    time.Time     `json:"started" doc:"When it started, by the clock of the process that recorded it."`
	DurationMS *int64        `json:"duration_ms,omitempty" doc:"How long the run took. Absent until its outcome is recorded."`
	Error      string        `json:"error,omitempty" doc:"Why the run did not succeed."`
	Schedule   string        `json:"schedule,omitempty" doc:"The job's cron expression or period, and its zone, for people to read."`
	OverdueAt  time.Time     `json:"overdue_at,omitzero" required:"false" doc:"When the job is overdue, unless a run succeeds before then."`

	stored keys.Run
}

// RunOf describes a run.
func RunOf(r keys.Run) Run {
	run := Run{
		Tick:       r.Tick,
		Outcome:    r.Outcome,
		Owner:      r.Owner,
		Token:      r.Token,
		AtMostOnce: r.AtMostOnce,
		Started:    r.Started,
		Error:      r.Error,
		Schedule:   r.Schedule,
		OverdueAt:  r.OverdueAt,
		stored:     r,
	}
	if !r.Ended.IsZero() {
		run.DurationMS = new(max(r.Ended.Sub(r.Started), 0).Milliseconds()) // over HTTP, the two times may be from different clocks
	}
	return run
}

// Overdue reports whether the job should have succeeded again by now, according to this host's clock.
func (r Run) Overdue() bool { return keys.JobOverdue(r.OverdueAt, time.Now()) > 0 }

// Failed reports whether the run has ended without success, which includes an interruption.
func (r Run) Failed() bool { return r.Outcome == keys.Failed || r.Outcome == keys.Interrupted }

// Who returns the name of the run's owner. It is safe to print.
func (r Run) Who() string {
	if r.Owner == "" {
		return "an unnamed client"
	}
	return Visible(r.Owner)
}

// Duration returns how long the run took, or 0 if it has recorded no outcome.
func (r Run) Duration() time.Duration {
	if r.DurationMS == nil {
		return 0
	}
	d := time.Duration(*r.DurationMS) * time.Millisecond
	if d >= time.Minute {
		return d.Truncate(time.Second)
	}
	return d
}

// Status returns the outcome, noting if a failed run will not be retried.
func (r Run) Status() string {
	if r.AtMostOnce && r.Failed() {
		return string(r.Outcome) + "; the tick will not be retried"
	}
	return string(r.Outcome)
}

// WhySkipped explains, in one line that is safe to print, why r keeps a tick from running.
func (r Run) WhySkipped(tick time.Time) string {
	if r.stored.MayHaveForgotten(tick) {
		return fmt.Sprintf("tick %s is skipped: it may have run before the cluster was restored from a snapshot at %s",
			tick.UTC().Format(time.RFC3339), r.stored.RestoredAt.Format(time.RFC3339))
	}

	which := "it"
	if r.Tick.After(tick) {
		which = "the later tick " + r.Tick.Format(time.RFC3339)
	}
	text := fmt.Sprintf("tick %s is skipped: %s started %s at %s with token %v, and ",
		tick.UTC().Format(time.RFC3339), r.Who(), which, r.Started.Format(time.RFC3339), r.Token)

	switch r.Outcome {
	case keys.Running:
		return text + "is still running"
	case keys.Interrupted:
		text += "was interrupted"
	default:
		text += fmt.Sprintf("%s after %v", r.Outcome, r.Duration())
	}

	if r.Error != "" {
		text += " (" + Visible(r.Error) + ")"
	}
	return text
}
