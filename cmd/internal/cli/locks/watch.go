package locks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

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
and semaphores that you may read. With PREFIX, it follows those whose names begin with
PREFIX. See "fencelock history --help" for the kinds of events. If the cluster has users, a
line also names the user who acquired, released or broke the lock.

If a member fails, the command switches to another one. If the whole cluster is
unavailable, it keeps retrying. A "gap" line means that events may be missing. This command
does not work with plain etcd, which keeps no history.

With "-o json", each event is printed as one object per line.`,
		Example: `  fencelock watch
  fencelock watch orders/ -o json`,
		Args:   app.Args(0, 1, "at most PREFIX"),
		PreRun: a.WarnOfVerb(`to follow all locks, run "fencelock watch"`),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			if err := fencing.CheckPrefix(prefix); err != nil {
				return app.WithCommand(cmd, err)
			}

			return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
				w := &watcher{app: a, client: c, format: cfg.Output, interrupted: map[string]bool{}}
				return withOwnPrefixes(cmd, c, cfg, prefix, func(prefixes []string) error { return w.watch(cmd.Context(), prefixes) })
			})
		}),
	}
}

// watcher prints the events of several prefixes.
type watcher struct {
	app    *app.App
	client *app.Client
	format string

	mu          sync.Mutex      // guards the output, and interrupted
	interrupted map[string]bool // the prefixes that are waiting for an outage to end
}

// watch prints events until ctx ends, or until one of the prefixes cannot be followed.
func (w *watcher) watch(ctx context.Context, prefixes []string) error {
	followers, ctx := errgroup.WithContext(ctx)
	for _, prefix := range prefixes {
		followers.Go(func() error { return explainDenial(w.follow(ctx, prefix), prefix) })
	}
	return followers.Wait()
}

// follow prints the events of a prefix until ctx ends. Once it has a cursor, it resumes after an outage instead of failing.
func (w *watcher) follow(ctx context.Context, prefix string) error {
	q := history.Query{Prefix: prefix}
	for {
		for e, err := range history.Follow(ctx, w.client.Client, q) {
			switch {
			case ctx.Err() != nil:
				return nil
			case errors.Is(err, client.ErrUnavailable) && q.Cursor != "":
				w.reportOutage(prefix)
				wait.Sleep(ctx, time.Second)
				continue
			case isDenied(err) && prefix == "" && q.Cursor != "": // continuing with fewer locks would hide that events are missing
				return errors.New("permission denied: this user may no longer read all locks; start again to follow its own prefixes")
			case err != nil:
				return err
			}

			q.Cursor = e.Cursor
			if err := w.reportEvent(prefix, e); err != nil {
				return err
			}
		}
	}
}

// reportOutage reports an outage once, however many prefixes it interrupts.
func (w *watcher) reportOutage(prefix string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(w.interrupted) == 0 {
		w.app.Note("The cluster is unavailable; still trying.")
	}
	w.interrupted[prefix] = true
}

func (w *watcher) reportEvent(prefix string, e history.Event) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	delete(w.interrupted, prefix)
	if e.Kind == history.Progress {
		return nil
	}
	return w.app.PrintStream(w.format, e, eventLine(e, w.app.Screen(w.app.Stdout)))
}

// eventLine returns an event as a line of text.
func eventLine(e history.Event, on output.Screen) string {
	const layout = "15:04:05.000"
	kind := on.Paint(colorOf(e.Kind), fmt.Sprintf("%-8s", e.Kind))
	if e.Kind == history.Gap {
		return fmt.Sprintf("%s  %s  events before this time may be missing", e.To.Local().Format(layout), kind)
	}

	parts := []string{
		e.Time.Local().Format(layout), kind, output.Visible(e.Lock), "token " + e.Token.String(), output.VisibleOr(e.Owner, "?"),
	}
	if e.Kind == history.Admin { // administrative events name no claim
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
