package locks

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/core"
)

// listedJob is a job in the result of "jobs".
type listedJob struct {
	Name        string       `json:"name"`
	LastRun     diagnose.Run `json:"last_run"`
	LastSuccess time.Time    `json:"last_success,omitzero"`
}

// jobList is the result of "jobs".
type jobList []listedJob

// NewJobsCommand returns "fencelock jobs".
func NewJobsCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "jobs [PREFIX]",
		Short: "List the scheduled jobs with their last runs",
		Long: `List all scheduled jobs that have run, or those whose names begin with PREFIX: those of
"fencelock once", and of the clients' Once. Each line has the tick, outcome and owner of
the last run, and when the last successful run ended. "fencelock history NAME" shows the
earlier runs.

It reads the keys of all records below PREFIX, so give one if the store has millions.`,
		Args: app.Args(0, 1, "at most PREFIX"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				list, err := readJobs(cmd.Context(), c, prefix)
				if errors.Is(err, rpctypes.ErrPermissionDenied) && prefix == "" {
					return errors.New("permission denied: this user may not list all jobs; name its prefix, as in: fencelock jobs cron/")
				}
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, list)
			})
		}),
	}
}

func readJobs(ctx context.Context, c *client.Client, prefix string) (jobList, error) {
	names, err := core.Of(c).JobNames(ctx, prefix)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(names, diagnose.CompareNames)
	list := jobList{}
	for _, name := range names {
		info, err := core.Of(c).Inspect(ctx, name) // only the holder shows whether a run is still going on
		switch {
		case info.LastRun != nil: // even if its fence is not valid
			list = append(list, listedJob{Name: name, LastRun: diagnose.RunOf(*info.LastRun), LastSuccess: info.LastRun.LastSuccess})
		case err != nil && info.Name == "":
			return nil, err
		}
	}
	return list, nil
}

func (list jobList) Table(w io.Writer) {
	output.Row(w, "NAME", "TICK", "OUTCOME", "OWNER", "LAST SUCCESS", output.Optional("ERROR"))
	for _, j := range list {
		success := "never"
		if !j.LastSuccess.IsZero() {
			success = j.LastSuccess.Format(time.RFC3339)
		}
		run := j.LastRun
		tick := run.Tick.Format(time.RFC3339)
		output.Row(w, output.Visible(j.Name), tick, string(run.Outcome), run.Who(), success, output.VisibleOr(run.Error, ""))
	}
}
