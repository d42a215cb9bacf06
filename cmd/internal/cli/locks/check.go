package locks

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// checked is the result of "check": a sequencer that belongs to the current holder.
type checked struct {
	Sequencer string        `json:"sequencer"`
	Lock      string        `json:"lock"`
	Token     fencing.Token `json:"token"`
	Held      bool          `json:"held"`
}

// NewCheckCommand returns "fencelock check".
func NewCheckCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "check SEQUENCER",
		Short: "Check whether a sequencer still holds its lock",
		Long: `Check whether a sequencer (NAME#TOKEN) belongs to the lock's current holder. The exit code
is 0 if it does, and 3 if it does not. Because the answer may be out of date by the time it
arrives, do not rely on this command to protect data. Use a fence for that.

Append "/shared" to the sequencer for a shared lock, or "/permit" for a semaphore permit.`,
		Example: `  fencelock check accounts/42#1234`,
		Args:    app.Args(1, 1, "SEQUENCER"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			id, err := parseSequencer(cmd, args[0])
			if err != nil {
				return err
			}

			return withClientFor(a, cmd, id.Lock, func(c *app.Client, cfg config.Config) error {
				if err := check(cmd.Context(), c, id); err != nil {
					return err
				}
				return a.Print(cfg.Output, checked{Sequencer: id.String(), Lock: id.Lock, Token: id.Token, Held: true})
			})
		}),
	}
}

// check returns an error unless id holds its lock. For an exclusive holder it asks the fence, whose refusals
// are more informative: they say who came next, or that the token was never issued.
func check(ctx context.Context, c *app.Client, id remote.ID) error {
	if id.Mode == keys.Exclusive {
		return c.Check(ctx, id.Sequencer)
	}
	if err := remote.Check(ctx, c.Core, id); err != nil {
		return fmt.Errorf("check %s: %w", id, err)
	}
	return nil
}

func (c checked) Table(w io.Writer) { output.Row(w, c.Sequencer+" holds the lock") }
