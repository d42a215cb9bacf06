package locks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// inspection is the result of "inspect".
type inspection struct {
	diagnose.Report
	Namesake  *semaphoreState `json:"semaphore,omitempty"`  // a semaphore with the same name
	HeldBelow int             `json:"held_below,omitempty"` // locks below the name, if it is free; up to maxBelow

	workers, partitions int // the size of the group with this name; HeldBelow includes its held partitions
}

// maxBelow is how many locks below a name are counted.
const maxBelow = 1000

// NewInspectCommand returns "fencelock inspect".
func NewInspectCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "inspect NAME",
		Short: "Show who holds a lock, who is waiting, and what may be blocking it",
		Long: `Show the holders of a lock and their tokens, its waiters in queue order, its last break and,
for a scheduled job, the last run. NAME can also be a semaphore or a group of partitions.

Lines that begin with "!" point out what may be blocking the lock, and what to do about it.

OWNER is a name that the client chooses. If authentication is on, USER shows who it logged
in as.

Goroutines that wait behind another one in their own process are not listed. The Go
client's metric fencelock_client_waiters counts them.`,
		Example: `  fencelock inspect nightly-report`,
		Args:    app.Args(1, 1, "NAME"),
		PreRun:  a.WarnOfVerb(seeAllLocks),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if err := fencing.CheckName(args[0]); err != nil {
				return app.WithCommand(cmd, err)
			}

			a.SaveMemory()
			return withClientFor(a, cmd, args[0], func(c *app.Client, cfg config.Config) error {
				user, err := c.User(cfg)
				if err != nil {
					return err
				}
				result, err := inspectLock(cmd.Context(), c, user, args[0])
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, result)
			})
		}),
	}
}

// inspectLock reads the lock, the semaphore of the same name, and the locks below that name. It skips the last two
// if the user may not read them.
func inspectLock(ctx context.Context, c *app.Client, user, name string) (inspection, error) {
	report, err := diagnose.Inspect(ctx, c.Core, user, name)
	if err != nil {
		return inspection{}, err
	}
	i := inspection{Report: report}

	switch semaphore, err := readSemaphore(ctx, c, name); {
	case errors.Is(err, rpctypes.ErrPermissionDenied):
	case errors.Is(err, client.ErrUnavailable), ctx.Err() != nil:
		return inspection{}, cmp.Or(err, ctx.Err())
	case err != nil:
		i.Findings = append(i.Findings, err.Error())
	case semaphore.exists():
		i.Namesake = &semaphore
	}
	if len(i.Holders) > 0 {
		return i, nil
	}
	if diagnose.Trim(name) != name {
		i.Findings = append(i.Findings, "This name "+diagnose.PaddedName+".")
	}

	for below, err := range inspect.Locks(ctx, c.Core, name+"/") {
		if app.IsAny(err, rpctypes.ErrPermissionDenied, fencing.ErrInvalidName) || i.HeldBelow == maxBelow {
			break
		}
		if err != nil {
			return inspection{}, err
		}

		l := diagnose.LockOf(below, nil)
		switch inGroup := path.Dir(l.Name) == name; {
		case inGroup && l.Purpose() == keys.Workers:
			i.workers = len(l.Holders)
		case inGroup && l.Purpose() == keys.Partition:
			i.partitions++
			i.HeldBelow++
		default:
			i.HeldBelow++
		}
	}
	return i, nil
}

func (i inspection) Table(w io.Writer) {
	var parts []func(io.Writer)
	if i.Namesake != nil {
		parts = append(parts, i.Namesake.Table)
	}
	if i.HeldBelow > 0 || i.workers > 0 {
		parts = append(parts, i.belowRows)
	}
	used := len(i.Holders) > 0 || i.Fence != nil || i.LastRun != nil || i.LastBreak != nil || len(i.Findings) > 0
	if used || len(parts) == 0 {
		parts = append(parts, i.lockRows)
	}

	for n, write := range parts {
		if n > 0 {
			output.Row(w, "")
		}
		write(w)
	}
}

func (i inspection) belowRows(w io.Writer) {
	what := "not held itself, but a prefix of " + output.Count(i.HeldBelow, "held lock")
	switch {
	case i.workers > 0:
		what = "a group of partitions with " + output.Count(i.workers, "worker") + " and " +
			output.Count(i.partitions, "held partition")
		if others := i.HeldBelow - i.partitions; others > 0 {
			what += ", and a prefix of " + output.Count(others, "other held lock")
		}
	case i.HeldBelow == maxBelow:
		what += " or more"
	}

	output.Row(w, output.Visible(i.Name)+": "+what)
	output.Row(w, "to list them, run: "+shell.Command("locks", []string{i.Name + "/"}))
}

func (i inspection) lockRows(w io.Writer) {
	output.Row(w, "lock "+diagnose.VisibleName(i.Name)+": "+i.state())
	output.Row(w, "fence: the fenced key-value store "+i.Fence.Describe())
	breakRow(w, i.LastBreak)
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
	case i.WhyStuck != "":
		return "STUCK, " + waiting(i.Lock)
	case i.Lock.Purpose() == keys.Election:
		return fmt.Sprintf("an election; %s leads, %d standing by", ownerAndUser(i.Holders[0]), len(i.Waiters))
	case len(i.Waiters) > 0:
		return "held, " + waiting(i.Lock)
	}
	return "held, no other process is waiting"
}

// breakRow writes the last break, if there is one.
func breakRow(w io.Writer, b *diagnose.Break) {
	if b != nil {
		output.Row(w, "last break: "+b.String())
	}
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
