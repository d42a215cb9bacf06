package diagnose

import (
	"context"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// WhyStuck returns why a lock is stuck, in whole sentences, or "" if it is not
// known to be. If ctx ends, WhyStuck stops searching for a deadlock.
func (g *Graph) WhyStuck(ctx context.Context, l Lock) string {
	if len(l.Holders) == 0 || len(l.Waiters) == 0 {
		return ""
	}
	if blocker := l.Blocker(); blocker.Stale() {
		return blocker.DescribeSession()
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
		waits = append(waits, ClaimOf(w.Waiter).Who()+" is waiting for "+Visible(w.Waiter.Lock))
	}
	return strings.Join(waits, ", ") + ". " + maybeDeadlock
}

const maybeDeadlock = "This is a deadlock, unless one of these clients holds its lock in one thread or task and is waiting in another."

// Blocker returns the holder that decides whether the waiters can proceed. The lock must have one.
func (l Lock) Blocker() Claim {
	stale := func(i int) bool { return l.Holders[i].Stale() }
	return l.Holders[keys.Rule{Semaphore: l.Semaphore}.Blocker(len(l.Holders), stale)]
}

// DescribeSession says what the cluster knows about a holder's session, and what does not follow from that.
//
// The TTL that is left shows when the session was last extended. That is usually a renewal, but a new leader
// extends sessions too, so the last renewal may be older.
func (c Claim) DescribeSession() string {
	switch {
	case c.Lease == 0:
		return c.Who() + " has a claim with no lease, so it never expires."
	case c.State == Ended:
		return c.Who() + " has lost its session, so its claim is about to be removed."
	case c.Unchecked():
		return "The session of " + c.Who() + " could not be checked. It is not known whether the session is being renewed."
	case c.Overdue() > 0:
		return fmt.Sprintf("%s has not renewed its session for about %.0f s. Its process may be paused, dead or disconnected. "+
			"Unless renewed, its claim expires in %d s.", c.Who(), c.Overdue().Seconds(), c.Left)
	}
	return fmt.Sprintf("The session of %s was last extended about %d s ago, by a renewal or a leader election. "+
		"It expires in %d s unless it is renewed. "+
		"No renewal is overdue, but a hung process can keep renewing, and a crash can take about %d s to show here.",
		c.Who(), c.TTL-c.Left, c.Left, c.TTL/3+2) // see [keys.ClaimValue.Overdue]
}
