package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/internal/engine/journal"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// committer implements [kvstore.Session] with a function.
type committer func(context.Context, kvstore.Request) (kvstore.Response, error)

func (f committer) Commit(ctx context.Context, req kvstore.Request) (kvstore.Response, error) {
	return f(ctx, req)
}

// commit commits a write of the fenced store through the session's journal. If release is not nil,
// that lock's claims are deleted in the same transaction. If the session ends before the write is
// applied, the error matches journal.ErrOver.
func (s *Session) commit(ctx context.Context, req kvstore.Request, release *holder) (kvstore.Response, error) {
	over := func() error {
		return fmt.Errorf("%s: %w: %w", req.Op, cmp.Or(lockError(s.Err()), ErrLost), journal.ErrOver)
	}
	_, done, err := s.use(ctx)
	if err != nil {
		return kvstore.Response{}, over()
	}
	defer done()

	w := &journal.Write{Locks: req.Locks, If: req.If, Then: req.Then, Else: req.Else, Optimistic: !req.Groupable}
	if last := len(req.Then) - 1; req.Groupable {
		w.Then, w.Common = req.Then[:last], &req.Then[last]
	}
	if release == nil {
		s.journal.Submit(w, journal.Now)
	} else {
		s.journal.Submit(w, journal.WithNext)
		release.release(journal.Now)
	}

	switch err := s.journal.Wait(ctx, w); {
	case err == nil:
		return kvstore.Response{Succeeded: w.Applied, Revision: w.Revision, Results: w.Responses}, nil
	case errors.Is(err, journal.ErrOver):
		return kvstore.Response{}, over()
	case errors.Is(err, journal.ErrUnanswered), errors.Is(err, journal.ErrUnknown):
		s.trackUncertain(w)
		fallthrough
	default:
		return kvstore.Response{}, s.journal.Explain(ctx, req.Op, err)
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
