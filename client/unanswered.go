package client

// An update that has returned ErrUncertain may still be on its way while its caller reads
// to find out whether to repeat it. So this client's later calls on the same lock wait
// until the update has been applied, or never will be.

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// trackUnanswered makes awaitUnanswered wait until an update's commit is decided.
func (s *Session) trackUnanswered(w *journal.Write) {
	c, decided := s.client, make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	c.unanswered[w] = decided
	c.work.Go(func() {
		s.decide(c.ctx, w)
		close(decided)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.unanswered, w)
	})
}

// decide waits until a write can no longer be applied, or until ctx ends.
func (s *Session) decide(ctx context.Context, w *journal.Write) {
	select {
	case <-w.Done():
	case <-ctx.Done():
		return
	}
	// If the session has ended without an answer, the write can be applied as long as the
	// lease exists. A lease that the cluster refuses to revoke ends with its TTL.
	for errors.Is(w.Err, journal.ErrUnknown) {
		if err := s.revokeLease(ctx); err == nil || outcome.Answered(err) || !outcome.Pause(ctx, time.Second) {
			return
		}
	}
}

// awaitUnanswered waits for the unanswered updates of these locks, for at most DialTimeout.
func (c *Client) awaitUnanswered(ctx context.Context, locks ...string) error {
	var pending []chan struct{}
	c.mu.Lock()
	for w, decided := range c.unanswered {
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
