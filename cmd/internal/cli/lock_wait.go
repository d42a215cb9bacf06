package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/mattn/go-runewidth"

	"github.com/fencelock/fencelock/client"
)

const (
	// tellAfter is how long a wait may take before it is reported.
	tellAfter = time.Second

	// tellEvery is the interval at which the line on a terminal is updated.
	tellEvery = time.Second

	// askEvery is the interval at which the holder is queried.
	askEvery = 5 * time.Second

	// shownOwners is the maximum number of holders that are named.
	shownOwners = 3

	// tellEnd is how long end waits for the output. A terminal that was stopped with
	// Ctrl-S must not block a command that has the lock.
	tellEnd = time.Second
)

// waitTeller reports on standard error who holds the lock: on a terminal in a line that
// is updated, otherwise once.
type waitTeller struct {
	client   *client.Client
	plan     *lockPlan
	lease    int64 // of the waiting session
	to       io.Writer
	terminal bool
	width    int
	cancel   context.CancelFunc
	done     chan struct{}
}

// tellOfWaiting starts a waitTeller. The caller must call end.
func (a *app) tellOfWaiting(ctx context.Context, c *client.Client, p *lockPlan, lease int64) *waitTeller {
	ctx, cancel := context.WithCancel(ctx)
	t := &waitTeller{client: c, plan: p, lease: lease, to: a.Stderr, terminal: isTerminal(a.Stderr), cancel: cancel, done: make(chan struct{})}
	t.width = widthOf(a.Stderr)
	go func() {
		defer close(t.done)
		t.tell(ctx)
	}()
	return t
}

// end stops the output. If the output is blocked, end returns after a moment.
func (t *waitTeller) end() {
	t.cancel()
	timer := time.NewTimer(tellEnd)
	defer timer.Stop()
	select {
	case <-t.done:
	case <-timer.C:
	}
}

func (t *waitTeller) tell(ctx context.Context) {
	began, asked := time.Now(), time.Time{}
	ticker := time.NewTicker(tellAfter)
	defer ticker.Stop()
	by := ""
	for {
		select {
		case <-ctx.Done():
			if !asked.IsZero() && t.terminal {
				fmt.Fprint(t.to, "\r\x1b[K")
			}
			return
		case <-ticker.C:
			ticker.Reset(tellEvery)
		}
		if time.Since(asked) >= askEvery {
			asked = time.Now()
			by = t.holder(ctx)
		}
		if ctx.Err() != nil { // in the meantime
			continue
		}
		line := fmt.Sprintf("fencelock: waiting for %s for %v%s", t.plan.what(), time.Since(began).Round(time.Second), by)
		if !t.terminal {
			fmt.Fprintln(t.to, line)
			return
		}
		fmt.Fprint(t.to, "\r"+runewidth.Truncate(line, t.width-1, "…")+"\x1b[K")
	}
}

// holder describes who holds the first lock that this session does not hold, and how many
// claims are waiting ahead of its own.
func (t *waitTeller) holder(ctx context.Context) string {
	own := func(c client.Claim) bool { return c.Lease == t.lease }
	for _, name := range t.plan.names {
		holders, waiters, err := t.queue(ctx, name)
		switch {
		case err != nil:
			return ": the holder is unknown"
		case len(holders) == 0 || slices.ContainsFunc(holders, own):
			continue
		}
		text := ": held by "
		if len(t.plan.names) > 1 {
			text = fmt.Sprintf(": %q is held by ", name)
		}
		var owners []string
		for _, h := range holders[:min(len(holders), shownOwners)] {
			owners = append(owners, claimOf(h).who())
		}
		text += strings.Join(owners, ", ")
		if more := len(holders) - shownOwners; more > 0 {
			text += fmt.Sprintf(" and %d more", more)
		}
		if before := slices.IndexFunc(waiters, own); before > 0 {
			text += fmt.Sprintf("; %d waiting ahead of this command", before)
		}
		return text
	}
	return ""
}

func (t *waitTeller) queue(ctx context.Context, name string) (holders, waiters []client.Claim, err error) {
	if t.plan.limit > 0 {
		info, err := t.client.InspectSemaphore(ctx, name)
		return info.Holders, info.Waiters, err
	}
	info, err := t.client.Inspect(ctx, name)
	if info.Name != "" { // otherwise, only the fence could not be read
		err = nil
	}
	return info.Holders, info.Waiters, err
}
