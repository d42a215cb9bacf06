package locks

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
)

// semaphoreState is the result of "semaphore".
type semaphoreState struct {
	diagnose.Lock
	LastBreak *diagnose.Break `json:"last_break,omitempty"`
	WhyStuck  string          `json:"why_stuck,omitempty"`
}

// NewSemaphoreCommand returns "fencelock semaphore".
func NewSemaphoreCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "semaphore NAME",
		Short: "Show who holds a semaphore",
		Long: `Show who holds a semaphore's permits and who is waiting for one. The limit is the one that its
users pass, either with "fencelock lock --limit N NAME" or from a program. A different limit
is refused for as long as anyone holds or waits for a permit.`,
		Example: `  fencelock semaphore uploads`,
		Args:    app.Args(1, 1, "NAME"),
		PreRun:  a.WarnOfVerb(seeAllLocks),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if err := fencing.CheckName(args[0]); err != nil {
				return app.WithCommand(cmd, err)
			}

			a.SaveMemory()
			return withClientFor(a, cmd, args[0], func(c *app.Client, cfg config.Config) error {
				state, err := readSemaphore(cmd.Context(), c, args[0])
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, state)
			})
		}),
	}
}

func readSemaphore(ctx context.Context, c *app.Client, name string) (semaphoreState, error) {
	report, err := diagnose.InspectSemaphore(ctx, c.Core, name)
	return semaphoreState{Lock: report.Lock, LastBreak: report.LastBreak, WhyStuck: report.WhyStuck}, err
}

// exists reports whether anything is stored about the semaphore.
func (s semaphoreState) exists() bool { return s.Limit > 0 || len(s.Holders)+len(s.Waiters) > 0 }

func (s semaphoreState) Table(w io.Writer) {
	if !s.exists() {
		output.Row(w, fmt.Sprintf("semaphore %s: nobody has used it yet", output.Visible(s.Name)))
		return
	}

	state := fmt.Sprintf("%d of %d permits held, %s", len(s.Holders), s.Limit, waiting(s.Lock))
	output.Row(w, "semaphore "+output.Visible(s.Name)+": "+state)
	breakRow(w, s.LastBreak)
	claimRows(w, s.Holders, s.Waiters)
	if s.WhyStuck != "" {
		output.Row(w, "")
		output.Row(w, "! The semaphore is stuck: "+s.WhyStuck)
	}
}
