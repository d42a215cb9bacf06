package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/journal"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/session"
)

// A Lock ends in two steps, whatever ends it:
//
//  1. end sets its error and cancels its context. So the holder stops trusting the lock before the
//     cluster can grant it to someone else. Only the first caller of end proceeds to step 2.
//  2. That caller releases the ticket, which submits the deletions of the claims.
//
// Unlock and UnlockAsync run these steps when the holder releases the lock, and lose runs them when the lock is lost.
// Unlock then waits for the deletions, and corrects the lock's error if a claim turns out to have been gone already.
// If the work is overdue, giveUp runs both steps, and breaks the claims in between; see limits.go.

// Unlock releases the lock and waits for the cluster to confirm. If you do not need to know when the lock is
// free, UnlockAsync is faster.
//
// Unlock returns ErrLost if the lock had already been lost, and ErrNotHeld if it had already been released. If
// ctx ends or the request timeout expires first, it returns ErrUncertain. The lock is still released in that
// case, because the session keeps trying until the claim is gone. A context from Bind is canceled by the release
// itself, so with such a context only the request timeout applies.
func (l *holder) Unlock(ctx context.Context) error {
	held := time.Since(l.since)
	deletions, err := l.endAndRelease(journal.Now)
	if err == nil {
		err = l.awaitDeletions(ctx, deletions)
		l.observeEnd(held)
	} else if errors.Is(err, errClaimGone) { // the holder was stopped before the break's record could be read
		err = l.grant.Correct(l.claimGone(context.WithoutCancel(ctx)))
	} else if errors.Is(err, ErrOverdue) { // the program may exit next, and must not leave its claims behind
		l.awaitGivenUp(ctx)
	}

	if err != nil {
		return fmt.Errorf("release %v: %w", l.ticket.request, err)
	}
	return nil
}

// UnlockAsync releases the lock without waiting for the cluster. The lock becomes free a few milliseconds later,
// whether or not the client writes anything else. Close waits for the release; if the program exits without
// calling Close, the lock may stay taken for its TTL. Other clients may still see the lock as taken when
// UnlockAsync returns, so use Unlock if you are going to tell anyone that the lock is free.
func (l *holder) UnlockAsync() { l.release(journal.WithNext) }

func (l *holder) release(when journal.Timing) {
	if _, err := l.endAndRelease(when); err == nil {
		l.observeEnd(time.Since(l.since))
	}
}

// endAndRelease ends the lock and releases its ticket. If the lock has already ended, it returns the reason.
func (l *holder) endAndRelease(when journal.Timing) ([]*journal.Write, error) {
	l.binding.Unlocked.Store(true) // first, for follow-up work that starts when the lock's context ends

	if l.grant.Watchdog != nil {
		l.endIfOverdue()
	}

	if err := l.session.lifetime.Enter(); err != nil {
		l.lose(session.LockError(err))
		return nil, l.Err()
	}
	defer l.session.lifetime.Leave() // deferred so that a retired session cannot close before the journal has the deletions

	if !l.end(releasedError{l.ticket}) {
		return nil, l.Err()
	}
	return l.ticket.release(when), nil
}

// releasedError is the error of a lock that was released. Its text is rarely needed, so it is not formatted in advance.
type releasedError struct{ ticket *ticket }

func (e releasedError) Error() string {
	return fmt.Sprintf("%v: %v was released", ErrNotHeld, e.ticket.request)
}

func (releasedError) Unwrap() error { return ErrNotHeld }

// awaitDeletions waits until the cluster has deleted the claims. It returns an error if one of
// them was already gone.
func (l *holder) awaitDeletions(ctx context.Context, deletions []*journal.Write) error {
	s := l.session
	ctx, cancel := s.conn.WithTimeout(ctx)
	defer cancel()

	for _, deletion := range deletions {
		select {
		case <-deletion.Done():
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.Cause(l.ctx)) { // ctx is bound to the lock, so Unlock itself has canceled it
				return l.awaitDeletions(context.WithoutCancel(ctx), deletions)
			}
			return fmt.Errorf("%w; the session will keep trying", s.conn.WriteError(ctx, "delete its claim", ctx.Err()))
		}

		switch lost := s.Err(); {
		case lost != nil && !errors.Is(lost, ErrClosed):
			return l.grant.Correct(lost)
		case deletion.Err != nil: // includes a closed session, whose lease may not have ended yet
			return fmt.Errorf("%w: %w", ErrUncertain, deletion.Err)
		case !deletion.Applied:
			return l.grant.Correct(l.claimGone(context.WithoutCancel(ctx)))
		}
	}
	return nil
}

// stopTimeout is how long a holder whose claim is gone keeps running while we look up why. Together with the
// ClaimWatcher's delay, it is less than a second.
const stopTimeout = 400 * time.Millisecond

// errClaimGone is part of the error for a claim that was deleted with no record of a break.
var errClaimGone = errors.New("is gone: it was broken, or the session's lease ended")

// claimDeleted ends a lock whose claim somebody else has deleted. A quick renewal first finds
// out whether the whole lease has ended.
func (l *holder) claimDeleted() {
	s := l.session
	s.client.core.Background(func() {
		ctx, cancel := context.WithTimeout(l.ctx, stopTimeout)
		defer cancel()

		if _, err := s.lifetime.Lease.Renew(ctx); errors.Is(err, lease.ErrGone) {
			s.lifetime.Lose(err)
		} else if l.ctx.Err() == nil {
			l.lose(l.claimGone(ctx))
		}
	})
}

// claimGone returns the error for a claim that somebody else has deleted.
func (l *holder) claimGone(ctx context.Context) error {
	if broken := breaks.Find(ctx, l.session.client.core, l.ticket.entries...); broken != nil {
		return fmt.Errorf("%w: %w", ErrLost, broken)
	}
	l.session.lifetime.RenewNow() // find out whether the whole lease is gone
	return fmt.Errorf("%w: the claim of token %v %w", ErrLost, l.ticket.token(), errClaimGone)
}

// lose ends a lock that was not released. If only some of its claims are gone, lose deletes the rest.
func (l *holder) lose(cause error) {
	if l.end(cause) {
		defer l.ticket.release(journal.WithNext) // even if the observer panics
		l.observeEnd(time.Since(l.since))
	}
}

// end ends the lock with a cause. It returns false if the lock has already ended. Otherwise, the
// caller must release the ticket.
func (l *holder) end(cause error) bool {
	first := l.grant.End(cause)
	if first {
		l.cancel(cause)
		l.session.removeLock(l)
	}
	return first
}

// observeEnd reports to the observer how long the lock lasted and why it ended.
func (l *holder) observeEnd(held time.Duration) {
	l.session.client.config.Observer.Ended(l.caller, l.ticket.request.names, held, l.Err())
}
