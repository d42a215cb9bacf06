package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/client/internal/journal"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// KV returns the records behind a lock, for a service that was handed the holder's
// sequencer. It sends no request.
func (c *Client) KV(seq fencing.Sequencer) (*kv.KV, error) {
	if err := c.core.ErrIfClosed(); err != nil {
		return nil, err
	}
	return kv.NewDelegated(c.core.Store, seq)
}

// Check returns nil if seq belongs to the current holder; otherwise a
// *fencing.StaleError, ErrNotHeld or ErrNotIssued. The answer may be out of date when it
// arrives, so use Check only to refuse work early. To protect data, use a fence.
func (c *Client) Check(ctx context.Context, seq fencing.Sequencer) error {
	return kv.Check(ctx, c.core.Store, seq)
}

// Peek reads a record without taking its lock. Use it for display only: the record may
// change at any time, so a write must not depend on it. See [Client.Update].
func (c *Client) Peek(ctx context.Context, lock, key string) (kv.Record, error) {
	return kv.Peek(ctx, c.core.Store, lock, key)
}

// PeekList is like [Client.Peek], for the records whose keys begin with prefix.
func (c *Client) PeekList(ctx context.Context, lock, prefix string) ([]kv.Record, error) {
	return kv.PeekList(ctx, c.core.Store, lock, prefix)
}

// committer implements [kv.Session] with a function.
type committer func(context.Context, kv.Request) (kv.Response, error)

func (f committer) Commit(ctx context.Context, req kv.Request) (kv.Response, error) {
	return f(ctx, req)
}

// commit commits a write of the fenced store through the session's journal. If release is not nil,
// that handle's claims are deleted in the same transaction. If the session ends before the write is
// applied, the error matches journal.ErrOver.
func (s *Session) commit(ctx context.Context, req kv.Request, release *handle) (kv.Response, error) {
	over := func() error {
		return fmt.Errorf("%s: %w: %w", req.Op, cmp.Or(lockError(s.Err()), ErrLost), journal.ErrOver)
	}
	_, done, err := s.use(ctx)
	if err != nil {
		return kv.Response{}, over()
	}
	defer done()

	w := &journal.Write{Locks: req.Locks, If: req.If, Then: req.Then, Else: req.Else, Optimistic: !req.Groupable}
	if last := len(req.Then) - 1; req.Groupable {
		w.Then, w.Common = req.Then[:last], &req.Then[last]
	}
	s.journal.Submit(w, release == nil)
	if release != nil {
		release.release(true)
	}

	switch err := s.journal.Wait(ctx, w); {
	case err == nil:
		return kv.Response{Succeeded: w.Applied, Revision: w.Revision, Results: w.Responses}, nil
	case errors.Is(err, journal.ErrOver):
		return kv.Response{}, over()
	case errors.Is(err, journal.ErrUnanswered), errors.Is(err, journal.ErrUnknown):
		s.trackUncertain(w)
		fallthrough
	default:
		return kv.Response{}, s.journal.Explain(ctx, req.Op, err)
	}
}

// trackUncertain keeps a write pending for as long as it can still be applied.
func (s *Session) trackUncertain(w *journal.Write) {
	c := s.client
	decided := c.core.Pending.Add(w.Locks...)
	c.core.Background(func() {
		select {
		case <-w.Done():
			if errors.Is(w.Err, journal.ErrUnknown) { // the session has ended, but its lease may not have
				s.endLease()
			}
		case <-c.core.Context().Done():
		}
		if c.core.Context().Err() == nil { // Close decides nothing, and ends the reads that wait
			decided()
		}
	})
}
