package locks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mattn/go-runewidth"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/envproxy"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// reportInterval is how long a wait may take before it is reported, and how often the line on a terminal is redrawn.
	reportInterval = time.Second

	// These are the intervals at which the queue is read. Without a terminal it is only read to
	// notice an outage, and there may be thousands of such waiters.
	terminalRefresh = 5 * time.Second
	logRefresh      = time.Minute

	// maxShownOwners is the maximum number of holders that are named.
	maxShownOwners = 3

	// stopTimeout is how long a command that has its lock waits for a report to be written.
	// A terminal that was stopped with Ctrl-S must not block it.
	stopTimeout = time.Second
)

// noAnswer is the status of a wait while the cluster is unavailable.
const noAnswer = ": no answer from the cluster; still trying"

// lastRequest is a [client.Observer] that remembers which lock the client has asked for last.
type lastRequest struct {
	client.Observers // empty; supplies the other methods
	name             atomic.Value
}

func (r *lastRequest) Acquiring(_ context.Context, name string) { r.name.Store(name) }

// waitReporter says on standard error what a lock command is waiting for.
type waitReporter struct {
	client *app.Client
	plan   *lockPlan
	stderr io.Writer
	start  time.Time
}

// reportWaiting reports on the wait until stop is called.
func reportWaiting(ctx context.Context, a *app.App, c *app.Client, p *lockPlan) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	r := &waitReporter{client: c, plan: p, stderr: a.Stderr, start: time.Now()}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if output.IsTerminal(a.Stderr) && !p.quiet {
			r.redraw(ctx)
		} else {
			r.log(ctx)
		}
	}()

	return func() {
		cancel()
		select {
		case <-done:
		case <-time.After(stopTimeout):
		}
	}
}

// redraw keeps one line on a terminal up to date, and erases it when ctx ends. A line that is too long to be
// redrawn is printed above it instead, whenever the status changes.
func (r *waitReporter) redraw(ctx context.Context) {
	const eraseRest = "\x1b[K"
	var status string
	var printed *string // the status in the last line that was too long
	var refreshed time.Time
	var awaited []string
	for wait.Sleep(ctx, reportInterval) {
		if names := r.awaited(); time.Since(refreshed) >= terminalRefresh || !slices.Equal(names, awaited) {
			refreshed = time.Now()
			awaited = names
			status = r.status(ctx, awaited)
		}
		if ctx.Err() != nil {
			break
		}

		line := r.line(status)
		if width := output.Width(r.stderr); runewidth.StringWidth(line) >= width {
			if printed == nil || *printed != status {
				fmt.Fprint(r.stderr, "\r"+eraseRest+output.Wrap(line, width, 2)+"\n")
				printed = new(status)
			}
			line = fmt.Sprintf("fencelock: waiting for %v", time.Since(r.start).Round(time.Second))
		}
		fmt.Fprint(r.stderr, "\r"+line+eraseRest)
	}

	if !refreshed.IsZero() {
		fmt.Fprint(r.stderr, "\r"+eraseRest)
	}
}

// log writes a line at the beginning of the wait for each lock, and whenever the cluster becomes unavailable or recovers.
// With --quiet, it writes only the latter.
func (r *waitReporter) log(ctx context.Context) {
	var awaited []string
	var refreshed time.Time
	wasAway := false
	for wait.Sleep(ctx, reportInterval) {
		names := r.awaited()
		begins := !slices.Equal(names, awaited)
		if !begins && time.Since(refreshed) < min(refreshed.Sub(r.start), logRefresh) { // the interval doubles
			continue
		}
		refreshed = time.Now()
		awaited = names

		status := r.status(ctx, awaited)
		away := status == noAnswer
		if ctx.Err() == nil && ((begins && !r.plan.quiet) || away != wasAway) {
			fmt.Fprintln(r.stderr, r.line(status))
		}
		wasAway = away
	}
}

// awaited returns the names that the command is waiting for: all of a pool, but only one of a set at a time.
func (r *waitReporter) awaited() []string {
	if name, ok := r.plan.requested.name.Load().(string); ok && !r.plan.anyOne {
		return []string{name}
	}
	return r.plan.names
}

func (r *waitReporter) line(status string) string {
	endpoints := r.plan.config.Client.Endpoints
	if advice := envproxy.Advice(endpoints, endpoints...); status == noAnswer && advice != "" {
		status += "; " + advice
	}
	return fmt.Sprintf("fencelock: waiting for %v for %v%s", r.plan, time.Since(r.start).Round(time.Second), status)
}

// status says who holds the first of the awaited locks that is taken, and how many waiters are ahead.
func (r *waitReporter) status(ctx context.Context, awaited []string) string {
	for _, name := range awaited {
		holders, waiters, err := r.queue(ctx, name)
		switch {
		case errors.Is(err, client.ErrUnavailable):
			return noAnswer
		case err != nil:
			return ": the holder is unknown"
		}

		ahead := r.position(waiters)
		if len(holders) == 0 || (ahead < 0 && r.position(holders) >= 0) {
			continue
		}

		text := ": held by " + owners(holders)
		if len(r.plan.names) > 1 {
			text = fmt.Sprintf(": %q is held by %s", name, owners(holders))
		}
		if ahead > 0 {
			text += fmt.Sprintf("; %d waiting ahead of this command", ahead)
		}
		return text
	}
	return ""
}

// position returns the index of this command's claim, or -1. If several commands have the same --owner, it assumes the newest.
func (r *waitReporter) position(claims []keys.Claim) int {
	for i, c := range slices.Backward(claims) {
		if c.Owner == r.plan.owner {
			return i
		}
	}
	return -1
}

func (r *waitReporter) queue(ctx context.Context, name string) (holders, waiters []keys.Claim, err error) {
	if r.plan.limit > 0 {
		info, err := inspect.Semaphore(ctx, r.client.Core, name)
		return info.Holders, info.Waiters, err
	}
	info, err := inspect.Lock(ctx, r.client.Core, name)
	if info.Name != "" { // the queue was read, even if the fence was not
		err = nil
	}
	return info.Holders, info.Waiters, err
}

// owners lists the owners of the first few claims.
func owners(claims []keys.Claim) string {
	var names []string
	for _, c := range claims[:min(len(claims), maxShownOwners)] {
		names = append(names, diagnose.ClaimOf(c).Who())
	}
	text := strings.Join(names, ", ")
	if more := len(claims) - maxShownOwners; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
