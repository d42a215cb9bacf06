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
		waits = append(waits, describeWait(w))
	}
	return strings.Join(waits, ", ") + ". " + maybeDeadlock
}

const maybeDeadlock = "This is a deadlock, unless one of these clients holds its lock in one thread or task and is waiting in another."

// Blocker returns the holder that decides whether the waiters can proceed. The lock must have a holder.
func (l Lock) Blocker() Claim {
	stale := func(i int) bool { return l.Holders[i].Stale() }
	return l.Holders[keys.Rule{Semaphore: l.Semaphore}.Blocker(len(l.Holders), stale)]
}

// DescribeSession says what the cluster knows about a holder's session, and warns against wrong conclusions.
// It names a time of expiry only if a renewal is overdue: a holder that renews never reaches that time.
func (c Claim) DescribeSession() string {
	switch {
	case c.Lease == 0:
		return c.Who() + " has a claim with no lease, so it never expires."
	case c.State == Ended:
		return c.Who() + " has lost its session, so its claim is about to be removed."
	case c.Unchecked():
		return "The session of " + c.Who() + " could not be checked. It is not known whether the session is being renewed."
	case c.RenewalLag() > 0:
		return fmt.Sprintf("%s has not renewed its session for about %.0f s. Its process may be paused, dead or disconnected. "+
			"Unless renewed, its claim expires in %d s.", c.Who(), c.RenewalLag().Seconds(), c.Left)
	}
	return fmt.Sprintf("%s appears to be renewing its session, so its claim does not expire. Even a hung process can keep renewing. "+
		"A crash can take about %d s to show here.", c.Who(), c.TTL/3+2) // see [keys.ClaimValue.RenewalLag]
}
