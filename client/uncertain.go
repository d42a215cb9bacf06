package client

// An update that has returned ErrUncertain may still be on its way while its caller reads
// to find out whether to repeat it. So this client's later calls on the same lock wait
// until the update has been applied, or never will be.
//
// Client.settle does not serve for this: it knows nothing of sessions that have ended, and
// it also waits for a Release, which the next Lock sends together with its claim.

import (
	"context"
	"errors"
	"slices"

	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// trackUncertain records an update's commit for as long as it can still be applied.
func (s *Session) trackUncertain(w *journal.Write) {
	c, decided := s.client, make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	c.uncertain[w] = decided
	c.work.Go(func() {
		select {
		case <-w.Done():
			if errors.Is(w.Err, journal.ErrUnknown) { // the session has ended, but its lease may not have
				s.endLease()
			}
		case <-c.ctx.Done():
		}
		close(decided)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.uncertain, w)
	})
}

// awaitUncertain waits for the uncertain updates of these locks, for at most DialTimeout.
func (c *Client) awaitUncertain(ctx context.Context, locks ...string) error {
	var pending []chan struct{}
	c.mu.Lock()
	for w, decided := range c.uncertain {
		if slices.Contains(locks, w.Locks[0]) {
			pending = append(pending, decided)
		}
	}
	c.mu.Unlock()
	if pending == nil {
		return nil
	}
	ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	for _, decided := range pending {
		select {
		case <-decided:
		case <-ctx.Done():
			return outcome.ReadError(ctx, "wait for an earlier update", ctx.Err(), c.etcd.Endpoints())
		}
	}
	return c.whyClosed() // Close ends the wait without a decision
}
