package locks

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/keys"
)

// event is a change in a lock's queue.
type event struct {
	Time     time.Time        `json:"time"` // when it was received
	Event    client.EventKind `json:"event"`
	Lock     string           `json:"lock"`
	Revision int64            `json:"revision,string"`
	Claim    diagnose.Claim   `json:"claim"` // without the state of its session

	Break *keys.BreakValue `json:"break,omitempty"`
}

// NewWatchCommand returns "fencelock watch".
func NewWatchCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "watch [PREFIX]",
		Short: "Show events of locks as they happen",
		Long: `Show events of all locks, or of those whose names begin with PREFIX, until interrupted:

  waiting     somebody waits for the lock
  acquired    somebody holds the lock
  released    the holder released it
  withdrawn   a waiter gave up
  lost        the session of the holder or waiter ended
  broken      somebody broke the claim; the line says who, and why

With "-o json" each event is an object on a line of its own.`,
		Args: app.Args(0, 1, "at most PREFIX"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			if err := keys.CheckPrefix(prefix); err != nil {
				return app.WithCommand(cmd, err)
			}
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				return watch(cmd.Context(), a, c, prefix, cfg.Output)
			})
		}),
	}
}

func watch(ctx context.Context, a *app.App, c *client.Client, prefix, format string) error {
	for e, err := range c.Watch(ctx, prefix) {
		switch {
		case err != nil && ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		shown := event{
			Time:     time.Now().UTC().Truncate(time.Millisecond),
			Event:    e.Kind,
			Lock:     e.Claim.Lock,
			Revision: e.Revision,
			Claim:    diagnose.ClaimOf(e.Claim),
			Break:    e.Break,
		}
		if err := a.PrintStream(format, shown, shown.line(a.Screen(a.Stdout))); err != nil {
			return err
		}
	}
	return nil
}

// line returns the event as a line of text.
func (e event) line(on output.Screen) string {
	kind := on.Paint(colorOf(e.Event), fmt.Sprintf("%-9s", e.Event))
	at := e.Time.Local().Format("15:04:05.000")
	line := fmt.Sprintf("%s  %s  %s  token %v  %s", at, kind, output.Visible(e.Lock), e.Claim.Token, e.Claim.Who())
	if e.Claim.Mode != string(keys.Exclusive) {
		line += "  " + e.Claim.Mode
	}
	if labels := notes(e.Claim); labels != "" {
		line += "  " + labels
	}
	if e.Break != nil {
		line += "  " + e.Break.String()
	}
	return output.Wrap(line, on.Width, len(at)+2)
}

func colorOf(kind client.EventKind) string {
	switch kind {
	case client.Acquired:
		return output.Green
	case client.Lost, client.Broken:
		return output.Red
	case client.Waiting:
		return output.Yellow
	}
	return output.Dim
}
