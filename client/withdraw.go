package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
)

// withdrawTimeout is how long a call that gets no lock waits for the deletion of
// its claim. A healthy cluster answers within this time, so nothing is left when the call returns.
const withdrawTimeout = 250 * time.Millisecond

// withdraw gives up the claim after a failure, and returns the error for the caller.
func (a *acquisition) withdraw(ctx context.Context, failure error) error {
	err := a.explain(ctx, failure)
	a.releaseAndWait()
	return err
}

// releaseAndWait deletes the claim of a failed request. If the caller gave up before the put was answered, the claim
// may still appear, and would block the lock for as long as the session lives. A goroutine therefore waits for the
// outcome of the put, and then deletes the claim. releaseAndWait waits for that goroutine for at most withdrawTimeout.
func (a *acquisition) releaseAndWait() {
	s := a.session
	if a.put == nil && a.claim.Token == 0 {
		a.release(sessiontxn.SendNow)
		return
	}

	withdrawn := make(chan struct{})
	done := s.client.core.PendingWrites.Add(a.request.name)
	s.lifetime.Go(func() {
		defer close(withdrawn)
		if a.put != nil {
			// sim:reached queue: a caller leaves before its claim is answered
			<-a.put.Done()
			a.recordPut()
		}

		if deletion := a.release(sessiontxn.SendNow); deletion != nil {
			<-deletion.Done()
		}
		done()
	})

	select {
	case <-withdrawn:
	case <-time.After(withdrawTimeout):
	}
}

// explain returns the error for a caller that gets no lock. err often says only that ctx has ended, so explain looks
// for the cause: the session may have ended, the claim may have been broken, or the caller may have run out of time,
// either behind another claim or in an outage.
func (a *acquisition) explain(ctx context.Context, err error) error {
	s, req := a.session, a.request
	unanswered := errors.Is(err, sessiontxn.ErrNotSent) || errors.Is(err, sessiontxn.ErrUnanswered) || errors.Is(err, ErrUnavailable)
	switch lost, ended := s.Err(), conn.CallerErr(ctx); {
	case errors.Is(err, ErrLocked), errors.Is(err, errRetired):
		return err
	case lost != nil && a.claim.Token == 0 && s.client.core.ErrIfClosed() == nil:
		return fmt.Errorf("%v: %w: %w", req, errNoClaim, lost)
	case lost != nil:
		return fmt.Errorf("%v: %w", req, lost)
	case errors.Is(err, queue.ErrClaimGone):
		if broken := breaks.Find(ctx, s.client.core, a.claim); broken != nil {
			return fmt.Errorf("%w: %w: %w", ErrLost, err, broken)
		}
		s.lifetime.RenewNow() // find out whether the whole lease is gone
		return fmt.Errorf("%w: %w: it was broken, or the session's lease ended", ErrLost, err)
	case errors.Is(ended, context.DeadlineExceeded) && a.waitedForOthers(ctx, a.localQueue):
		return a.waiter().FinalCheck(ctx, queue.BehindClaim)
	case errors.Is(ended, context.DeadlineExceeded):
		return fmt.Errorf("%v: %w: %w", req, s.conn.Unavailable(), ended)
	case ended != nil:
		return fmt.Errorf("%v: %w", req, ended)
	case unanswered, conn.Transient(err), errors.Is(err, conn.ErrOverloaded):
		return fmt.Errorf("%v: %w", req, s.conn.Unavailable())
	}
	return s.conn.RefusalError(req.String(), err) // etcd's own error, with advice on what to do
}

// waitedForOthers reports whether a request that has timed out without a claim was held up by the claims of
// other goroutines, and not by the cluster.
//
// It is not enough to check whether another goroutine has a claim right now. When goroutines keep handing a lock to
// each other, most of the time goes into the commits that replace one claim with the next, and nobody has a claim
// meanwhile. So the cluster is blamed only if there has been no claim for longer than a commit should take.
func (a *acquisition) waitedForOthers(ctx context.Context, local *localQueue) bool {
	return a.claim.Token == 0 && local.claimedSince(a.session.outageBefore(ctx))
}
