package sessiontxn

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/lease"
)

const (
	// retryDelay is the pause before a refused request is retried. For a delete, which is retried for as long as the session
	// lives, it grows to maxRetryDelay.
	retryDelay    = time.Second
	maxRetryDelay = 8 * time.Second

	// maxRefusals is how many times the cluster may refuse to change the seal before the session ends.
	maxRefusals = 4
)

// handleFailure deals with a transaction that was refused or not answered. If one of its writes may be the cause, it
// splits the batch until that write is on its own. The first time that a transaction goes unanswered, an outage is more
// likely, so it changes the seal and sends the same writes again.
//
// A late duplicate of a refused transaction could still be applied, so the seal is changed before the refusal is
// reported.
func (c *Committer) handleFailure(batch []mergedWrite, failure error) {
	mayBackOff := errors.Is(failure, conn.ErrOverloaded) && !errors.Is(failure, conn.ErrDuplicateRefused)
	switch first := batch[0]; {
	case mayBackOff && hasWaiter(batch) && c.backOff():
		c.write(batch)
	case errors.Is(failure, conn.ErrOverloaded):
		c.failBatch(batch, errors.Join(failure, c.advanceSeal()))
	case !conn.Decided(failure) && !first[0].timedOutOnce: // no definite answer: the cluster may have been unavailable
		for _, w := range slices.Concat(batch...) {
			// sim:reached committer: a transaction is stuck
			w.timedOutOnce = true
		}

		switch err := c.putSeal(); {
		case errors.Is(err, ErrSessionEnded):
			c.settleLastBatch(batch)
		case err != nil:
			c.handleFailure(batch, err)
		default:
			c.write(batch)
		}
	case errors.Is(failure, rpctypes.ErrNoSpace): // none of the writes caused this
		c.failBatch(batch, errors.Join(failure, c.advanceSeal()))
	case len(batch) > 1:
		// sim:reached committer: a refused batch is split
		c.write(batch[:len(batch)/2])
		c.write(batch[len(batch)/2:])
	case len(first) > 1:
		for _, w := range first {
			c.write([]mergedWrite{{w}})
		}
	default:
		c.failBatch(batch, errors.Join(failure, c.advanceSeal()))
	}
}

// backOff waits before claims are resent. It returns false as soon as an urgent write is queued.
func (c *Committer) backOff() bool {
	// sim:reached committer: it backs off from overload
	ctx, cancel := c.untilUrgent()
	defer cancel()
	return c.backoff.Sleep(ctx) || c.ctx.Err() != nil // if the session is over, Committer.write fails the batch
}

// endIfLeaseGone ends the session if err says that etcd no longer knows the lease. It reports whether the
// session is over.
func (c *Committer) endIfLeaseGone(err error) bool {
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		c.onEnd(lease.ErrGone)
	}
	return c.ctx.Err() != nil || errors.Is(err, rpctypes.ErrLeaseNotFound)
}

// settleLastBatch settles the writes in the last batch of a session that is over.
func (c *Committer) settleLastBatch(batch []mergedWrite) {
	if hasWaiter(batch) {
		_ = c.readHistory()
	}
	c.failBatch(batch, ErrSessionEnded)
}

func hasWaiter(batch []mergedWrite) bool {
	return slices.ContainsFunc(slices.Concat(batch...), func(w *Write) bool { return w.awaited.Load() })
}

// failBatch gives up on the unfinished writes of a batch. They fail with err, or with ErrUnknown if the session has
// ended and they may have been applied. Deletes of claims get another chance; see failWrite.
func (c *Committer) failBatch(batch []mergedWrite, err error) {
	for _, w := range slices.Concat(unfinished(batch)...) {
		if errors.Is(err, ErrSessionEnded) && c.mayBeApplied(w) {
			// sim:reached committer: an outcome stays unknown
			w.fail(ErrUnknown)
			continue
		}
		c.failWrite(w, err)
	}
}

// mayBeApplied reports whether a write was sent with the current seal, and so may still be
// applied.
func (c *Committer) mayBeApplied(w *Write) bool {
	for _, batch := range c.sent {
		if slices.ContainsFunc(batch, func(mw mergedWrite) bool { return slices.Contains(mw, w) }) {
			return true
		}
	}
	return false
}

// failWrite ends a write that cannot be sent with a seal. If the store is full, a delete is sent without the
// seal. A delete that is refused for any other reason is retried until the session ends, because nothing else
// would remove the claim.
func (c *Committer) failWrite(w *Write, err error) {
	switch {
	case !w.isDelete():
		w.fail(err)
		return
	case !errors.Is(err, rpctypes.ErrNoSpace):
		c.retryLater(w)
		w.fail(err)
		return
	}

	w.expand()
	// sim:reached committer: a full store takes a delete without a seal
	var attempts atomic.Int64
	resp, err := conn.Hedge(c.ctx, c.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		attempts.Add(1)
		return c.conn.Etcd.Txn(ctx).If(w.If...).Then(w.Then...).Else(w.Else...).Commit()
	})
	if err != nil {
		c.retryLater(w)
		w.fail(err)
		return
	}

	// If a second attempt finds nothing to delete, the first one has usually deleted it.
	mergedWrite{w}.complete(resp.Header.Revision, resp.Succeeded || attempts.Load() > 1, nil)
}

// retryLater submits a delete again after a pause. The retry takes over w's onDone callback.
func (c *Committer) retryLater(w *Write) {
	if c.ctx.Err() != nil {
		return
	}
	// sim:reached committer: a refused delete is retried
	retry := NewDelete(w.Locks[0], w.short.Claim, fencing.Token(w.short.Token), w.onDone)
	w.onDone = nil
	retry.backoff = w.backoff
	retry.backoff.Min, retry.backoff.Max = retryDelay, maxRetryDelay
	time.AfterFunc(retry.backoff.Next(), func() { c.Submit(retry, SendNow) })
}
