package locks

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/engine/job"
)

// listedJob is a job in the result of "jobs".
type listedJob struct {
	Name        string        `json:"name"`
	LastRun     *diagnose.Run `json:"last_run,omitempty"` // nil if its record is invalid
	LastSuccess time.Time     `json:"last_success,omitzero"`
	Overdue     bool          `json:"overdue,omitempty"`
	WhyInvalid  string        `json:"why_invalid,omitempty"`
}

// jobList is the result of "jobs".
type jobList []listedJob

// NewJobsCommand returns "fencelock jobs".
func NewJobsCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "jobs [PREFIX]",
		Short: "List scheduled jobs and their last runs",
		Long: `List the scheduled jobs that have run through "fencelock once" or a client library's Once
function. The list has all jobs that you may read, or those whose names begin with PREFIX.

Each line shows the last run's tick (its scheduled time), outcome and owner, and when the
last successful run finished. Use "fencelock history NAME" to see earlier runs. A job that
is marked "invalid" cannot run, and its line explains how to fix it.

A job is overdue if the run that its schedule calls for has not succeeded in time. That run
may be late by the time between two ticks, up to 2h, plus twice as long as the last
successful run took. With --every, a run is due one period after the last one started. A job
without a schedule is expected to run daily.`,
		Example: `  fencelock jobs
  fencelock jobs cron/`,
		Args:   app.Args(0, 1, "an optional PREFIX"),
		PreRun: a.WarnOfVerb(`to list all jobs, run "fencelock jobs"`),
		RunE:   runList(a, "no job has run", readJobs),
	}
	cmd.AddCommand(newForgetCommand(a))
	return cmd
}

func readJobs(ctx context.Context, c *app.Client, prefixes []string) (jobList, error) {
	var names []string
	for _, prefix := range prefixes {
		found, err := inspect.JobNames(ctx, c.Core, prefix)
		if err != nil {
			return nil, explainDenial(err, prefix)
		}
		names = append(names, found...)
	}
	slices.SortFunc(names, diagnose.CompareNames)

	list := jobList{}
	for j, err := range inspect.Jobs(ctx, c.Core, names) {
		switch {
		case err != nil:
			return nil, err
		case j.LastRun != nil:
			run := diagnose.RunOf(*j.LastRun)
			list = append(list, listedJob{Name: j.Name, LastRun: &run, LastSuccess: j.LastRun.LastSuccess, Overdue: run.Overdue()})
		default: // the record is invalid, or has just been deleted: find out what a runner would be told
			_, err := job.Peek(ctx, c, job.Job{Name: j.Name, Tick: time.Now().Truncate(time.Second)})
			if errors.Is(err, job.ErrInvalidTick) {
				list = append(list, listedJob{Name: j.Name, WhyInvalid: err.Error()})
			} else if err != nil {
				return nil, err
			}
		}
	}
	return list, nil
}

func (list jobList) Table(w io.Writer) {
	output.Row(w, "NAME", "TICK", "OUTCOME", "OWNER", "LAST SUCCESS", output.Optional("SCHEDULE"), "OVERDUE SINCE", "ERROR")
	for _, j := range list {
		if j.LastRun == nil {
			output.Row(w, output.Visible(j.Name), "-", "invalid", "-", "-", "-", "-", output.Visible(j.WhyInvalid))
			continue
		}

		success := "never"
		if !j.LastSuccess.IsZero() {
			success = j.LastSuccess.Format(time.RFC3339)
		}
		run := j.LastRun
		tick := run.Tick.Format(time.RFC3339)
		overdue := "-"
		if j.Overdue {
			overdue = run.OverdueAt.Format(time.RFC3339)
		}

		output.Row(w, output.Visible(j.Name), tick, string(run.Outcome), run.Who(), success,
			output.VisibleOr(run.Schedule, "-"), overdue, output.VisibleOr(run.Error, ""))
	}
}
