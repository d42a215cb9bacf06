package client

import (
	"errors"

	"github.com/fencelock/fencelock/client/lease"
)

// LocalWaiters returns how many goroutines of a session wait for their turn on a lock.
func (s *Session) LocalWaiters(lock string) int {
	s.localQueues.mu.Lock()
	defer s.localQueues.mu.Unlock()
	if at := s.localQueues.of[lock]; at != nil {
		return len(at.waiting)
	}
	return 0
}

// HasSession reports whether there is a default session.
func (c *Client) HasSession() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current != nil
}

// Lose ends a session as a missed deadline does: the cluster still has its lease.
func (s *Session) Lose() { s.keeper.End(errors.Join(ErrLost, lease.ErrDeadline)) }
