package locks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// NewWatchCommand returns "fencelock watch".
func NewWatchCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "watch [PREFIX]",
		Short: "Follow the history: show events as they happen",
		Long: `Show events as they happen, until interrupted. By default, the command follows all locks
and semaphores. With PREFIX, it follows those whose names begin with PREFIX. See "fencelock
history --help" for the kinds of events. If the cluster has users, a line also names the
user who acquired, released or broke the lock.

If a member fails, the command switches to another one. If the whole cluster is
unavailable, it keeps retrying. A "gap" line means that events may be missing. This command
does not work with plain etcd, which keeps no history.

With "-o json", each event is printed as one object per line.`,
		Example: `  fencelock watch
  fencelock watch orders/ -o json`,
		Args: app.Args(0, 1, "at most PREFIX"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			if err := fencing.CheckPrefix(prefix); err != nil {
				return app.WithCommand(cmd, err)
			}
			return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
				return watch(cmd.Context(), a, c, history.Query{Prefix: prefix}, cfg.Output)
			})
		}),
	}
}

// watch prints events until ctx ends. Once it has begun, an outage only interrupts it.
func watch(ctx context.Context, a *app.App, c *app.Client, q history.Query, format string) error {
	outage := false
	for {
		for e, err := range history.Follow(ctx, c.Client, q) {
			switch {
			case ctx.Err() != nil:
				return nil
			case errors.Is(err, client.ErrUnavailable) && q.Cursor != "":
				if !outage {
					a.Note("The cluster is unavailable; still trying.")
				}
				outage = true
				wait.Sleep(ctx, time.Second)
				continue
			case errors.Is(err, rpctypes.ErrPermissionDenied):
				return fmt.Errorf("%w: this user may not read all locks that begin with %q; give its prefix, as in: fencelock watch orders/",
					rpctypes.ErrPermissionDenied, q.Prefix)
			case err != nil:
				return err
			}
			outage = false
			q.Cursor = e.Cursor
			if e.Kind == history.Progress {
				continue
			}
			if err := a.PrintStream(format, e, eventLine(e, a.Screen(a.Stdout))); err != nil {
				return err
			}
		}
	}
}

// eventLine returns an event as a line of text.
func eventLine(e history.Event, on output.Screen) string {
	const layout = "15:04:05.000"
	kind := on.Paint(colorOf(e.Kind), fmt.Sprintf("%-8s", e.Kind))
	if e.Kind == history.Gap {
		return fmt.Sprintf("%s  %s  events before this time may be missing", e.To.Local().Format(layout), kind)
	}
	parts := []string{e.Time.Local().Format(layout), kind, output.Visible(e.Lock), "token " + e.Token.String(), output.VisibleOr(e.Owner, "?")}
	if e.Kind == history.Admin { // it names no claim
		parts = parts[:2]
	}
	if e.Mode != "" && e.Mode != keys.Exclusive {
		parts = append(parts, string(e.Mode))
	}
	if e.User != "" && e.Kind != history.Broken { // the note of a break names its user
		parts = append(parts, "by user "+output.Visible(e.User))
	}
	if note := eventNote(e); note != "" {
		parts = append(parts, note)
	}
	if e.Late {
		parts = append(parts, "(recorded late)")
	}
	return output.Wrap(strings.Join(parts, "  "), on.Width, len(layout)+2)
}

func colorOf(kind history.Kind) string {
	switch kind {
	case history.Acquired:
		return output.Green
	case history.Expired, history.Broken, history.Refused:
		return output.Red
	case history.Gap:
		return output.Yellow
	}
	return output.Dim
}
