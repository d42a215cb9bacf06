package client

// The sessions of a client: which one is the default, and what happens when one ends.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// With users enabled, etcd checks a user's rights on every key of a lease at each put
// under it, so locks would get slower the more of them are held. A default session that
// holds crowded locks is therefore replaced, and ends with its last lock. But each
// session has to be renewed and checked, so a client with many locks needs larger ones:
// a session may grow as large as the others together, up to maxHeld, unless it grants
// maxChurn locks in a row without growing.
const (
	crowded  = 50
	maxHeld  = 500
	maxChurn = 5
)

// session returns the default session. It opens a new one if there is none, or if the
// last one was lost or holds enough locks. Several callers share one attempt, which does
// not end with the context of any of them.
func (c *Client) session(ctx context.Context) (*Session, error) {
	c.mu.Lock()
	last := c.current
	c.mu.Unlock()
	if last != nil && last.Err() == nil && !(c.config.asUser() && last.retire()) {
		return last, nil
	}
	next := c.replace(last)
	select {
	case <-next.done:
		return next.session, next.err
	case <-ctx.Done():
		return nil, fmt.Errorf("open a session: %w: %w", c.unavailable(), ctx.Err())
	}
}

// opening is an attempt to open the default session. Package singleflight would put the
// session into an interface, and every program would then link all of the client.
type opening struct {
	done    chan struct{} // closed when the other fields are set
	session *Session
	err     error
}

// replace starts to open a default session in place of the last one, unless another caller
// has already done so.
func (c *Client) replace(last *Session) *opening {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.opening != nil {
		return c.opening
	}
	next := &opening{done: make(chan struct{}), session: c.current}
	if c.current != nil && c.current != last {
		close(next.done)
		return next
	}
	c.opening = next
	go func() {
		defer close(next.done)
		next.err = c.during(context.Background(), func(ctx context.Context) (err error) {
			next.session, err = c.openSession(ctx, c.config.TTL)
			return err
		})
		c.mu.Lock()
		defer c.mu.Unlock()
		c.opening = nil
		if next.err == nil {
			c.current = next.session
		}
	}()
	return next
}

// asUser reports whether the client identifies itself to the members, so that etcd may
// check its rights.
func (cfg Config) asUser() bool {
	return cfg.Username != "" || cfg.TLSFiles.Cert != "" || cfg.TLS != nil && (len(cfg.TLS.Certificates) > 0 || cfg.TLS.GetClientCertificate != nil)
}

// retire stops new locks from using a crowded session, and reports whether the session is
// retired.
func (s *Session) retire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	others := int(s.client.held.Load()) - s.claims
	growing := s.claims < min(others, maxHeld) && s.churn < maxChurn
	s.retired = s.retired || s.claims >= crowded && !growing
	return s.retired
}

// remember registers a new session. It returns an error if the client no longer accepts
// sessions.
func (c *Client) remember(s *Session) (refused error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sessions[s] = struct{}{}
	if !c.asked && len(c.etcd.Endpoints()) > 1 {
		c.asked = true
		c.work.Go(func() { c.members.Follow(c.ctx, c.etcd) })
	}
	return c.refused
}

// forget removes a session that has ended. If it ended because no member answered, its
// lease may still exist, with claims that are in the way. forget revokes that lease as
// soon as a member answers.
func (c *Client) forget(s *Session, cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.sessions, s)
	if c.current == s {
		c.current = nil
	}
	if errors.Is(cause, lease.ErrDeadline) && !c.closed {
		c.work.Go(s.endLease)
	}
}

// endLease revokes the lease of a session that has ended or, if the cluster refuses that,
// waits until it expires. It gives up when the client is closed. All callers share one
// attempt.
func (s *Session) endLease() {
	c := s.client
	s.ending.Do(func() {
		for c.ctx.Err() == nil {
			if err := s.revokeLease(c.ctx); err == nil || outcome.Answered(err) && s.leaseExpired(c.ctx) {
				return
			}
			outcome.Pause(c.ctx, time.Second)
		}
	})
}

// leaseExpired reports whether the cluster no longer has the lease. Any user may ask that.
func (s *Session) leaseExpired(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, closeTime)
	defer cancel()
	state, err := s.etcd.TimeToLive(ctx, s.lease)
	return err == nil && state.GrantedTTL == 0 // TTL is also negative before the keys are deleted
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

// settle waits until all claims on a lock that the client has released or given up are
// deleted.
func (c *Client) settle(ctx context.Context, on string) error {
	for _, s := range c.openSessions() {
		if err := s.journal.Settle(ctx, on); err != nil {
			return err
		}
	}
	return nil
}

// twoClusters ends all sessions, and prevents new ones.
func (c *Client) twoClusters(why error) {
	c.mu.Lock()
	c.refused = why
	c.mu.Unlock()
	for _, s := range c.openSessions() {
		s.keeper.End(fmt.Errorf("%w: %w", ErrLost, why))
	}
}
