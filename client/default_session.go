package client

// This file manages a client's sessions: choosing the default one, and cleaning up when one ends.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
)

// defaultSession returns the default session. It opens a new one if there is none, or if the last one was lost
// or retired. Concurrent callers share one attempt, which none of their contexts can cancel.
func (c *Client) defaultSession(ctx context.Context) (*Session, error) {
	if s := c.usableSession(); s != nil {
		return s, nil
	}

	opened := c.opening.DoChan("", func() (any, error) {
		if s := c.usableSession(); s != nil { // another attempt has just ended
			return s, nil
		}
		s, err := core.WhileOpen(context.Background(), c.core, c.openDefaultSession)
		if err == nil {
			c.current.Store(s)
		}
		return s, err
	})

	var result singleflight.Result
	select {
	case result = <-opened:
	case <-ctx.Done():
		if ended := conn.CallerErr(ctx); ended != nil {
			return nil, fmt.Errorf("open a session: %w: %w", c.core.Conn.Unavailable(), ended)
		}
		if c.openPatiently.Load() {
			return nil, fmt.Errorf("open a session: %w", c.core.Conn.Unavailable())
		}
		// Only the request timeout has expired. The attempt has one too, so it ends soon, and with a more specific error.
		result = <-opened
	}
	return result.Val.(*Session), result.Err
}

// openDefaultSession makes one attempt to open a session. If a member is connected, but the last attempt has timed out or this
// process is starved, it may take two thirds of the TTL, which leaves time for a renewal. Otherwise, if answers take longer than
// the request timeout, the members would grant one lease after another, and none would be used.
func (c *Client) openDefaultSession(ctx context.Context) (*Session, error) {
	timeout := c.config.RequestTimeout
	if c.core.Conn.Connected() && (c.openTimedOut.Load() || c.core.Conn.Starved()) {
		timeout = max(timeout, c.config.TTL/3*2)
	}
	c.openPatiently.Store(timeout > c.config.RequestTimeout)

	began := time.Now()
	s, err := c.openSession(ctx, c.config.TTL, timeout)
	c.openTimedOut.Store(err != nil && time.Since(began) >= c.config.RequestTimeout)
	return s, err
}

// usableSession returns the default session if it accepts new locks, and nil otherwise.
func (c *Client) usableSession() *Session {
	s := c.current.Load()
	if s == nil || s.Err() != nil || !s.occupancy.reserve(0, true) { // retires a session that is full
		return nil
	}
	return s
}

// addSession registers a new session. It returns an error if the client no longer accepts
// sessions.
func (c *Client) addSession(s *Session) (refused error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.sessions[s] = struct{}{}
	if !c.started {
		c.started = true
		c.core.Background(func() { c.watcher.Run(c.core.Context()) })
		c.core.Background(func() { c.core.Conn.FollowLeader(c.core.Context()) })
	}
	return c.refused
}

// removeSession removes a session that has ended. If the client gave the session up by itself, because it missed its
// deadline or could no longer tell which of its writes were applied, the lease may still exist. Its claims would then
// block others until it expires, so removeSession revokes it as soon as a member answers.
func (c *Client) removeSession(s *Session, cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.sessions, s)
	c.current.CompareAndSwap(s, nil)

	leaseRemains := errors.Is(cause, lease.ErrDeadline) || errors.Is(cause, sessiontxn.ErrSealLost)
	if leaseRemains {
		c.core.Background(s.lifetime.EndLease)
	}
}

// openSessions returns the sessions that have not ended.
func (c *Client) openSessions() (all []*Session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.sessions {
		all = append(all, s)
	}
	return all
}

// endAllSessions marks all sessions as lost and prevents new ones from being opened.
func (c *Client) endAllSessions(why error) {
	c.mu.Lock()
	c.refused = why
	c.mu.Unlock()

	for _, s := range c.openSessions() {
		s.lifetime.Lose(why)
	}
}
