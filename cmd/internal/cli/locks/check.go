package locks

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
)

// checked is the result of "check": a sequencer that belongs to the current holder.
type checked struct {
	Sequencer fencing.Sequencer `json:"sequencer"`
	Lock      string            `json:"lock"`
	Token     fencing.Token     `json:"token"`
	Held      bool              `json:"held"`
}

// NewCheckCommand returns "fencelock check".
func NewCheckCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "check SEQUENCER",
		Short: "Check whether a sequencer is the current holder's",
		Long: `Check whether a sequencer is the current holder's. The exit code is 0 if it is, and 3
if not. The answer may be out of date when it arrives: only a fence protects data.`,
		Args: app.Args(1, 1, "SEQUENCER"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			seq, err := fencing.ParseSequencer(args[0])
			if err != nil {
				return app.WithCommand(cmd, err)
			}
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				if err := c.Check(cmd.Context(), seq); err != nil {
					return err
				}
				return a.Print(cfg.Output, checked{Sequencer: seq, Lock: seq.Lock, Token: seq.Token, Held: true})
			})
		}),
	}
}

func (c checked) Table(w io.Writer) { output.Row(w, c.Sequencer.String()+" holds the lock") }
