package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// firstSetWait is how long a request for several locks waits in all their queues before it first steps back.
	firstSetWait = 250 * time.Millisecond

	// From one round to the next, that wait may double, or grow by maxSetGrowth if that is more. Without a limit, a set
	// that has waited an hour for one holder could then block a nesting caller for an hour.
	maxSetGrowth = 5 * time.Second
)

// acquireSet waits for several locks. Their claims are put in one commit, so they share a token, and two sets have the
// same order in all their queues. But a set that waits for lock A already blocks the queue of lock B. If the holder of A
// then asks for B, neither can proceed. And if that holder is dead, everybody who wants B waits with the set.
//
// So a set waits in rounds, and steps back between them:
//
//  1. Wait in all the queues for at most maxWait. If the locks are free, this is one commit, and the only step.
//  2. Withdraw all claims, and wait in the one queue that blocked the set. Leave it on reaching the front.
//  3. From the second round on, stay out of the queues for a random time, and take the locks only if all are free.
//
// There is no deadlock. Callers that nest locks in the order of their names cannot form a cycle, whatever their modes,
// and a turnstile only extends its lock's queue. So a cycle needs a set in step 1, which ends by itself. In the other
// steps, the set has no claim or turnstile of any lock but the one that it waits for.
//
// Others do not starve. They keep their places, and a set always rejoins behind them. Step 3 grows with the number of
// rounds, so a set that keeps failing blocks the queues for a shrinking share of the time.
//
// A set does not starve behind single locks or other sets, because maxWait grows until it covers the claims ahead. It
// grows by the duration of step 2, which is how much longer that queue needed, plus a margin. Always doubling it
// would be simpler, but a longer wait does not help against a nesting caller, and only stalls that caller for longer.
//
// Against callers that nest two of its locks, a set succeeds if it joins while none of them is between asking for the
// first and asking for the second. Step 3 finds such a moment. If there never is one, the set keeps waiting, and no
// schedule could do better with one token: it would have to be above one caller's token for B, and below the next
// caller's token for A, which is the older of the two.
func (l locker) acquireSet(ctx context.Context, req request) (*holder, error) {
	w := setWaiter{locker: l}
	req.maxWait = l.client.stepBackAfter
	for {
		// Step 1.
		lock, err := l.attemptWithRetries(ctx, req)
		if !errors.As(err, &w.blocked) {
			return lock, w.explain(ctx, err)
		}
		w.stepsBack++
		w.answered = time.Now()

		// Step 2. It creates no holder, because the caller and the observer must never see this lock.
		// sim:reached queue: a set steps back, and waits for one lock alone
		began := time.Now()
		alone := request{names: []string{w.blocked.Queue.Lock}, mode: req.mode, claimant: req.claimant, passThrough: true}
		if _, err := l.attemptWithRetries(ctx, alone); err != nil {
			return nil, w.explain(ctx, err)
		}
		needed := time.Since(began)
		w.answered = time.Now()

		// Step 3.
		pause := time.Duration(w.stepsBack-1) * rand.N(req.maxWait)
		if lock, err := w.tryFor(ctx, req, pause); lock != nil || err != nil {
			return lock, w.explain(ctx, err)
		}

		req.maxWait += min(needed*5/4, max(req.maxWait, maxSetGrowth))
	}
}

// setWaiter is the state of one call of acquireSet.
type setWaiter struct {
	locker
	stepsBack int
	blocked   *queue.BlockedError // why the set last stepped back
	answered  time.Time           // when the cluster last answered
}

// tryFor tries to take the locks for a while, without joining their queues. It returns an error only if ctx has ended, and
// leaves other failures to the next round.
func (w *setWaiter) tryFor(ctx context.Context, req request, length time.Duration) (*holder, error) {
	req.try = true
	end := time.Now().Add(length)
	var backoff wait.Backoff
	for time.Now().Before(end) {
		switch lock, err := w.attempt(ctx, req); {
		case errors.Is(err, ErrLocked):
			w.answered = time.Now()
			wait.Sleep(ctx, min(backoff.Next(), time.Until(end)))
		case err == nil, ctx.Err() != nil:
			return lock, err
		default:
			return nil, nil
		}
	}
	return nil, nil
}

// explain returns the caller's error for the failure of a step.
func (w *setWaiter) explain(ctx context.Context, err error) error {
	// The deadline may pass between two waits, while a claim is in flight. That is not an outage.
	c := w.client.core.Conn
	recent := time.Since(w.answered) < c.Timeout()
	if recent && errors.Is(err, ErrUnavailable) && errors.Is(conn.CallerErr(ctx), context.DeadlineExceeded) {
		err = queue.Waiter{Conn: c, Queues: []queue.Queue{w.blocked.Queue}}.GiveUp(ctx, true)
	}

	if w.stepsBack > 2 && errors.Is(err, ErrLocked) {
		return fmt.Errorf("%w; others went first %d times: take locks that are this busy one inside the other, "+
			"in the order of their names", err, w.stepsBack)
	}
	return err
}
