package diagnose

import (
	"context"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/internal/keys"
)

// WhyStuck returns why a lock is stuck, as a sentence without a full stop, or "" if it is not
// known to be. If ctx ends, WhyStuck stops searching for a deadlock.
func (g *Graph) WhyStuck(ctx context.Context, l Lock) string {
	if len(l.Holders) == 0 || len(l.Waiters) == 0 {
		return ""
	}
	if blocker := l.Blocker(); blocker.Stale() {
		return l.describeStale(blocker)
	}
	if l.Semaphore {
		return ""
	}
	cycle := g.waits.Deadlock(ctx, stored(l.Holders))
	if cycle == nil {
		return ""
	}
	var waits []string
	for _, w := range cycle[:min(len(cycle), maxReportedWaits)] {
		waits = append(waits, ClaimOf(w.Waiter).Who()+" waits for "+Visible(w.Waiter.Lock))
	}
	return strings.Join(waits, ", ") + "; " + maybeDeadlock
}

const maybeDeadlock = "if each holds and waits in the same task, this is a deadlock"

// Blocker returns the holder that decides whether the waiters will get on. The lock must have one.
func (l Lock) Blocker() Claim {
	stale := func(i int) bool { return l.Holders[i].Stale() }
	return l.Holders[keys.Rule{Semaphore: l.Semaphore}.Blocker(len(l.Holders), stale)]
}

// describeStale says what is wrong with a stale holder, and what will happen next.
func (l Lock) describeStale(h Claim) string {
	outcome := "the lock will be free"
	if l.Semaphore || len(l.Holders) > 1 {
		outcome = "its claim will end"
	}
	switch {
	case h.Lease == 0:
		return h.Who() + " has a claim that has no lease, so it never expires"
	case h.State == Ended:
		return fmt.Sprintf("%s has lost its session; %s within about a second", h.Who(), outcome)
	}
	return fmt.Sprintf("%s has not renewed its session for about %.0f s: its process is paused, dead or cut off; "+
		"if this continues, %s in about %d s", h.Who(), h.Overdue().Seconds(), outcome, h.Left)
}
