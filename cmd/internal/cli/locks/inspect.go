package locks

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/keys"
)

// inspection is the result of "inspect".
type inspection diagnose.Report

// NewInspectCommand returns "fencelock inspect".
func NewInspectCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "inspect NAME",
		Short: "Show everything about one lock, and why it is stuck",
		Long: `Show everything about one lock: who holds it and with which token, who waits in which
order, the fence's token, and what may be blocking the lock: a holder that does not
renew its session, a claim without a lease, a holder that waits for another lock, or a
deadlock. For the lock of a job ("fencelock once"), it also shows the last run.`,
		Args: app.Args(1, 1, "NAME"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if err := keys.CheckName(args[0]); err != nil {
				return app.WithCommand(cmd, err)
			}
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				report, err := diagnose.Inspect(cmd.Context(), c, args[0])
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, inspection(report))
			})
		}),
	}
}

func (i inspection) Table(w io.Writer) {
	output.Row(w, "lock "+output.Visible(i.Name)+": "+i.state())
	output.Row(w, "fence: "+describeFence(i.Fence))
	if i.LastRun != nil {
		runRows(w, *i.LastRun)
	}
	claimRows(w, i.Holders, i.Waiters)
	if len(i.Findings) > 0 {
		output.Row(w, "")
	}
	for _, finding := range i.Findings {
		output.Row(w, "! "+finding)
	}
}

func (i inspection) state() string {
	switch {
	case len(i.Holders) == 0:
		return "free"
	case len(i.Waiters) > 0:
		return fmt.Sprintf("held, %d waiting", len(i.Waiters))
	}
	return "held, no waiters"
}

// runRows writes the last run of a job.
func runRows(w io.Writer, r diagnose.Run) {
	output.Row(w, "")
	output.Row(w, "last run", r.Status())
	output.Row(w, "tick", r.Tick.Format(time.RFC3339))
	output.Row(w, "owner", r.Who())
	output.Row(w, "token", r.Token.String())
	output.Row(w, "started", r.Started.Format(time.RFC3339))
	if r.DurationMS != nil {
		output.Row(w, "duration", r.Duration().String())
	}
	if r.Error != "" {
		output.Row(w, "error", output.Visible(r.Error))
	}
}

func describeFence(f *diagnose.Fence) string {
	switch {
	case f == nil:
		return "none yet in the fenced store (fencelock kv)"
	case f.State == diagnose.FenceClosed:
		return "closed above token " + f.Token.String()
	}
	return "last used by token " + f.Token.String() + "; older ones are refused"
}
