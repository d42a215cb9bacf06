package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wait"
)

// firstSetWait is how long a request for several locks waits in all their queues before it first steps back.
const firstSetWait = 250 * time.Millisecond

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
// grows by the duration of step 2, which is how much longer that queue needed, and at most doubles. Always doubling it
// would be simpler, but a longer wait does not help against a nesting caller, and only stalls that caller for longer.
//
// Against callers that nest two of its locks, a set succeeds if it joins while none of them is between asking for the
// first and asking for the second. Step 3 finds such a moment. If there never is one, the set keeps waiting, and no
// schedule could do better with one token: it would have to be above one caller's token for B, and below the next
// caller's token for A, which is the older of the two.
func (l locker) acquireSet(ctx context.Context, req request) (*holder, error) {
	var blocked *queue.BlockedError // why the set last stepped back
	var answered time.Time          // when the last step ended

	// The deadline may pass between two waits, while a claim is in flight. That is not an outage.
	explain := func(err error) error {
		c := l.client.core
		recent := blocked != nil && time.Since(answered) < c.Conn.Timeout()
		if recent && errors.Is(err, ErrUnavailable) && errors.Is(conn.CallerErr(ctx), context.DeadlineExceeded) {
			return queue.Waiter{Conn: c.Conn, Queues: []queue.Queue{blocked.Queue}}.GiveUp(ctx, true)
		}
		return err
	}

	try := req
	try.try = true
	req.maxWait = l.client.stepBackAfter
	for round := 0; ; round++ {
		lock, err := l.attemptWithRetries(ctx, req)
		if !errors.As(err, &blocked) {
			return lock, explain(err)
		}
		answered = time.Now()

		// sim:reached queue: a set steps back, and waits for one lock alone
		alone := request{names: []string{blocked.Queue.Lock}, mode: req.mode, claimant: req.claimant, passThrough: true}
		if _, err := l.attemptWithRetries(ctx, alone); err != nil {
			return nil, explain(err)
		}
		needed := time.Since(answered)
		answered = time.Now()

		rejoin := time.Now().Add(time.Duration(round) * rand.N(req.maxWait))
		var backoff wait.Backoff
		for time.Now().Before(rejoin) {
			lock, err := l.attempt(ctx, try)
			if errors.Is(err, ErrLocked) {
				answered = time.Now()
				wait.Sleep(ctx, min(backoff.Next(), time.Until(rejoin)))
				continue
			}
			if err == nil || ctx.Err() != nil {
				return lock, explain(err)
			}
			break // the next round retries, or reports the failure
		}

		req.maxWait += min(needed, req.maxWait)
	}
}
