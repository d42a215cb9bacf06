package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mattn/go-runewidth"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/words"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/keys"
)

// event is a change in a lock's queue.
type event struct {
	Time     time.Time        `json:"time"` // when it was received
	Event    client.EventKind `json:"event"`
	Lock     string           `json:"lock"`
	Revision int64            `json:"revision,string"`
	Claim    claim            `json:"claim"` // without the state of its session
}

func newWatchCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "watch [PREFIX]",
		Short: "Show events of locks as they happen",
		Long: `Show events of all locks, or of those whose names begin with PREFIX, until interrupted:

  waiting     somebody waits for the lock
  acquired    somebody holds the lock
  released    the holder released it
  withdrawn   a waiter gave up
  lost        the session of the holder or waiter ended
  broken      somebody broke the holder's lock

With "-o json" each event is an object on a line of its own.`,
		Args: arguments(0, 1, "at most PREFIX"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			if err := keys.CheckPrefix(prefix); err != nil {
				return misuse(cmd, err)
			}
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				return a.watch(cmd.Context(), c, prefix, cfg.Output)
			})
		}),
	}
}

func (a *app) watch(ctx context.Context, c *client.Client, prefix, format string) error {
	for e, err := range c.Watch(ctx, prefix) {
		switch {
		case err != nil && ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		if err := a.tell(format, eventOf(e, time.Now())); err != nil {
			return err
		}
	}
	return nil
}

func eventOf(e client.Event, now time.Time) event {
	return event{now.UTC().Truncate(time.Millisecond), e.Kind, e.Claim.Lock, e.Revision, claimOf(e.Claim)}
}

// tell prints an event.
func (a *app) tell(format string, e event) error {
	return a.printNow(format, e, func() string { return e.line(a.screen(a.Stdout)) })
}

// line returns the event as a line of text.
func (e event) line(on screen) string {
	kind := on.paint(colourOf(e.Event), fmt.Sprintf("%-9s", e.Event))
	line := fmt.Sprintf("%s  %s  %s  token %v  %s", e.Time.Local().Format("15:04:05.000"), kind, visible(e.Lock), e.Claim.Token, e.Claim.who())
	if e.Claim.Mode != keys.Exclusive {
		line += "  " + e.Claim.Mode
	}
	if labels := e.Claim.notes(); labels != "" {
		line += "  " + labels
	}
	return line
}

func colourOf(kind client.EventKind) string {
	switch kind {
	case client.Acquired:
		return green
	case client.Lost, client.Broken:
		return red
	case client.Waiting:
		return yellow
	}
	return dim
}

func newTopCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "top [PREFIX]",
		Short: "Show the locks full-screen, as they change",
		Long: `Show what "fencelock locks" shows, full-screen and kept up to date. Locks with the most
waiters come first. Press q or Ctrl-C to quit.`,
		Args: arguments(0, 1, "at most PREFIX"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			if err := keys.CheckPrefix(prefix); err != nil {
				return misuse(cmd, err)
			}
			if !isTerminal(a.Stdin) || !isTerminal(a.Stdout) || a.env("TERM") == "dumb" {
				return &exitError{codeFailure, errors.New(`top: needs a terminal that can move its cursor; use "fencelock locks" or "fencelock watch"`)}
			}
			a.told = true // top shows errors itself
			return a.withClient(cmd, func(c *client.Client, _ config.Config) error { return a.top(cmd.Context(), c, prefix) })
		}),
	}
}

// topEvery is the interval at which top reads the locks.
const topEvery = time.Second

// top shows the locks until ctx ends or the user quits.
func (a *app) top(ctx context.Context, c *client.Client, prefix string) error {
	in, out := int(a.Stdin.(*os.File).Fd()), int(a.Stdout.(*os.File).Fd())
	before, err := term.MakeRaw(in)
	if err != nil {
		return fmt.Errorf("top: %w", err)
	}
	defer func() {
		_ = a.write("\x1b[?25h\x1b[?1049l") // show the cursor and switch back to the main screen
		_ = term.Restore(in, before)
	}()
	ctx, quit := context.WithCancel(ctx)
	go func() { // the read cannot be interrupted and ends with the process
		for key := make([]byte, 1); key[0] != 'q' && key[0] != 3 && err == nil; {
			_, err = a.Stdin.Read(key)
		}
		quit()
	}()
	var list lockStates
	state, text := "asking the cluster…", "\x1b[?1049h\x1b[?25l"
	for ticker := time.NewTicker(topEvery); ; {
		_, height, _ := term.GetSize(out)
		if err := a.write(text + a.topFrame(list, state, height)); err != nil || ctx.Err() != nil {
			return err
		}
		text = ""
		if found, err := readLocks(ctx, c, prefix); err == nil {
			list, state = found, time.Now().Format(time.TimeOnly)
		} else if !strings.HasPrefix(state, "no answer") {
			state = fmt.Sprintf("no answer since %s: %v", time.Now().Format(time.TimeOnly), err)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// topFrame returns one frame, with as many locks as fit on the screen.
func (a *app) topFrame(list lockStates, state string, height int) string {
	slices.SortStableFunc(list, func(a, b lockState) int { return cmp.Compare(len(b.Waiters), len(a.Waiters)) })
	var rows strings.Builder
	list.table(&rows)
	on := a.screen(a.Stdout)
	head := runewidth.Truncate(fmt.Sprintf("%s   %s   q quits", words.Count(len(list), "lock"), visible(state)), on.width, "…")
	lines := strings.Split(head+"\n"+on.layOut(rows.String()), "\n")
	return "\x1b[H" + strings.Join(lines[:min(len(lines), max(height, 2))], "\x1b[K\r\n") + "\x1b[J"
}
