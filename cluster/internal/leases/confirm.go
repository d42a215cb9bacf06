package leases

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/server/v3/lease"
)

// maxPollAge limits how long a poll confirms a leader. It is half of the shortest election timeout that a member can
// have. A leader with a longer timeout cannot use half of its own, because the lease's extra time comes from its
// successor's timeout, and operators change that setting one member at a time.
const maxPollAge = 500 * time.Millisecond

// confirmer delays a leader's renewals until a poll confirms that it still leads. A poll asks the voters for their Raft
// terms. Without it, a leader that was replaced during a pause could renew a lease that its successor is about to
// expire. The package comment explains why a recent poll is enough.
//
// A poll starts only when a renewal has to wait, so a busy leader polls about twice a second, and an idle
// leader never does. Polls may overlap, because an earlier poll may be stuck on a dead connection.
type confirmer struct {
	maxAge      time.Duration          // how long before a renewal's arrival the confirming poll may have begun
	leadingTerm func() uint64          // see the function of that name
	leadsIn     func(term uint64) bool // polls the voters, in a bounded time

	mu        sync.Mutex
	started   poll          // the latest poll
	confirmed poll          // the latest poll that has succeeded
	changed   chan struct{} // closed and replaced when confirmed changes
}

// poll identifies a poll of the peers.
type poll struct {
	term  uint64 // the term to be confirmed
	began time.Time
}

func newConfirmer(election time.Duration, leadingTerm func() uint64, leadsIn func(term uint64) bool) *confirmer {
	maxAge := min(election/2, maxPollAge)
	return &confirmer{maxAge: maxAge, leadingTerm: leadingTerm, leadsIn: leadsIn, changed: make(chan struct{})}
}

// await returns nil when the member may answer a renewal that arrived at the given time. It returns lease.ErrNotPrimary
// if the member does not lead.
func (c *confirmer) await(ctx context.Context, arrived time.Time) error {
	interval := c.maxAge / 2
	for {
		term := c.leadingTerm()
		if term == 0 {
			return lease.ErrNotPrimary
		}

		c.mu.Lock()
		if c.covers(term, arrived) {
			c.mu.Unlock()
			return nil
		}
		if c.started.term != term || time.Since(c.started.began) >= interval {
			c.started = poll{term, time.Now()}
			go c.run(c.started)
		}
		changed := c.changed
		c.mu.Unlock()

		select {
		case <-changed:
		case <-time.After(interval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isConfirmed reports whether await would return nil at once.
func (c *confirmer) isConfirmed(arrived time.Time) bool {
	term := c.leadingTerm()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.covers(term, arrived)
}

// covers reports whether a poll has confirmed term, and began late enough to count for a renewal that arrived at the
// given time. The caller holds mu.
func (c *confirmer) covers(term uint64, arrived time.Time) bool {
	return c.confirmed.term == term && c.confirmed.began.After(arrived.Add(-c.maxAge))
}

// run polls the voters, and wakes the renewals if that succeeds.
func (c *confirmer) run(p poll) {
	if !c.leadsIn(p.term) {
		// sim:reached leases: an unconfirmed leader refuses a renewal
		return // the renewals keep waiting
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if p.began.After(c.confirmed.began) {
		c.confirmed = p
		close(c.changed)
		c.changed = make(chan struct{})
	}
}
