package sessiontxn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// stuckTime is how long a transaction may go unanswered before the committer gives up on it, in case something
	// about the transaction itself keeps it from getting through; see handleFailure.
	//
	// [conn.Hedge] waits for at most half of this time before it tries to send a duplicate, although its budget for
	// duplicates can delay that further. With a shorter time, clients would therefore send duplicates sooner, just when
	// the members are slow.
	stuckTime = 8 * time.Second

	// retryDelay is the pause before a refused request is retried. For a delete, which is retried for as long as the session
	// lives, it grows to maxRetryDelay.
	retryDelay    = time.Second
	maxRetryDelay = 8 * time.Second

	// maxRefusals is how many times the cluster may refuse to change the seal before the session ends.
	maxRefusals = 4
)

func (c *Committer) sealKey(at string) string {
	return c.space.Seal(at, int64(c.lease)) + "/" + strconv.Itoa(c.sealNumber)
}

func (c *Committer) mark(i int) string { return c.seal + "/" + strconv.Itoa(i) }

// write sends a batch, and returns when all of its writes are decided.
func (c *Committer) write(batch []mergedWrite) {
	batch = unfinished(batch)
	if len(batch) == 0 {
		return
	}
	first := batch[0][0]

	switch {
	case c.ctx.Err() != nil:
		c.failBatch(batch, ErrSessionEnded)
		return
	case first.sealLocation != "":
		c.putFirstSeal(first)
		c.write(batch[1:])
		return
	case c.sealRevision == 0: // the previous seal was deleted, by the committer in a full store or by someone else
		if err := c.putSeal(); err != nil {
			c.failBatch(batch, err)
			return
		}
	}

	resp, err := c.send(batch)
	switch c.classify(batch, resp, err) {
	case appliedShort:
		c.setSealRevision(resp.Header.Revision)
		first.uncontended = true
		batch[0].complete(c.sealRevision, true, nil)
	case appliedFlat:
		c.setSealRevision(resp.Header.Revision)
		batch[0].complete(c.sealRevision, true, resp.Responses[1:])
	case appliedNested:
		c.setSealRevision(resp.Header.Revision)
		for i, mw := range batch {
			t := resp.Responses[i+1].GetResponseTxn()
			mw.complete(c.sealRevision, t.Succeeded, t.Responses)
		}

	case flatCompareFailed:
		// sim:reached committer: a flat write is sent again in the nested form
		first.notFlat = true
		c.write(batch)
	case sealMoved:
		if c.sealChanged(resp) != nil {
			c.settleLastBatch(batch)
			return
		}
		c.write(batch) // skips the writes that turned out to be applied

	case leaseGone:
		c.onEnd(lease.ErrGone)
		c.settleLastBatch(batch)
	case sessionOver:
		c.settleLastBatch(batch)
	case sendFailed:
		c.handleFailure(batch, err)
	}
}

// verdict is what the answer to a transaction says about its batch.
type verdict int

const (
	appliedShort  verdict = iota // the member has answered a ShortTxn with only a revision
	appliedFlat                  // the lone write was applied, and its responses follow that of the seal
	appliedNested                // the seal was put, and each nested transaction has its own outcome

	flatCompareFailed // the seal is unchanged, so a late duplicate could still apply the lone write
	sealMoved         // the seal has changed or is gone, usually because an earlier attempt was applied

	leaseGone   // etcd no longer knows the session's lease
	sessionOver // the session ended while the transaction was under way
	sendFailed  // the transaction was refused, or was not answered in time
)

// classify interprets what send has returned for a batch. It sends nothing and changes nothing.
func (c *Committer) classify(batch []mergedWrite, resp *clientv3.TxnResponse, err error) verdict {
	switch {
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return leaseGone
	case err != nil && c.ctx.Err() != nil:
		return sessionOver
	case err != nil:
		return sendFailed
	case resp.Succeeded && len(resp.Responses) == 0:
		return appliedShort
	case resp.Succeeded && isFlat(batch):
		return appliedFlat
	case resp.Succeeded:
		return appliedNested
	case isFlat(batch) && c.sealUnchanged(rangeOf(resp)):
		return flatCompareFailed
	}
	return sealMoved
}

// unfinished returns the writes of a batch that are still undecided. The others may have been applied by an
// earlier duplicate.
func unfinished(batch []mergedWrite) (left []mergedWrite) {
	if !slices.ContainsFunc(batch, func(mw mergedWrite) bool { return slices.ContainsFunc(mw, (*Write).finished) }) {
		return batch
	}

	for _, mw := range batch {
		if mw = mw.unfinished(); len(mw) > 0 {
			left = append(left, mw)
		}
	}
	return left
}

// send sends one transaction until it is answered or the session ends, and for at most stuckTime if it has any writes.
// With an empty batch, it only changes the seal.
func (c *Committer) send(batch []mergedWrite) (*clientv3.TxnResponse, error) {
	// sim:reached committer: writes share a transaction; if len(batch) > 1
	txnID := rand.Text()
	c.sent[txnID] = batch
	txn := c.transaction(batch, txnID)
	if len(batch) == 0 {
		return c.conn.Send(c.ctx, conn.Policy{}, txn)
	}

	ctx, cancel := context.WithTimeout(c.ctx, stuckTime)
	defer cancel()

	// A large request is given more time before it is duplicated. A large write is always alone in its batch, so it is
	// enough to look at the size of the first.
	policy := conn.Policy{Bytes: batch[0][0].size()}
	if !slices.ContainsFunc(batch, func(mw mergedWrite) bool { return mw[0].urgent() }) {
		txn.Class = conn.Sheddable
		return c.conn.TrySend(ctx, policy, txn)
	}
	return c.conn.Send(ctx, policy, txn)
}

// transaction returns the transaction that puts txnID in the seal, and carries out a batch.
func (c *Committer) transaction(batch []mergedWrite, txnID string) conn.Txn {
	if isFlat(batch) && batch[0][0].short != nil {
		short := *batch[0][0].short
		short.Lease = int64(c.lease)
		short.Seal = c.seal
		short.SealRevision = c.sealRevision
		short.SealValue = txnID
		return conn.Txn{Short: &short}
	}

	then := []clientv3.Op{clientv3.OpPut(c.seal, txnID, clientv3.WithLease(c.lease))}
	var ifs []clientv3.Cmp
	if isFlat(batch) {
		ifs = batch[0][0].If
		then = append(then, batch[0].thenOps()...)
	} else {
		for i, mw := range batch {
			mw[0].expand()
			putMark := clientv3.OpPut(c.mark(i), "", clientv3.WithLease(c.lease))
			then = append(then, clientv3.OpTxn(mw[0].If, mw.thenOps(), append(slices.Clip(mw[0].Else), putMark)))
		}
	}
	return c.ifSealUnchanged(ifs, then...)
}

// ifSealUnchanged returns a transaction that applies the operations if the seal is unchanged and ifs hold,
// and otherwise reads the seal. The transaction is built before the first attempt, because a late duplicate
// must not pick up the writer's later state.
func (c *Committer) ifSealUnchanged(ifs []clientv3.Cmp, then ...clientv3.Op) conn.Txn {
	unmoved := clientv3.Compare(clientv3.ModRevision(c.seal), "=", c.sealRevision)
	seal := clientv3.OpGet(c.seal, clientv3.WithPrefix())
	return conn.Txn{If: append([]clientv3.Cmp{unmoved}, ifs...), Then: then, Else: []clientv3.Op{seal}}
}

// setSealRevision records the seal's new revision. Nothing that was sent before can be applied any
// more.
func (c *Committer) setSealRevision(revision int64) {
	c.sealRevision = revision
	clear(c.sent)
	c.backoff.Reset()
}

// putFirstSeal creates the first seal at the place that w names, unless a seal already exists.
func (c *Committer) putFirstSeal(w *Write) {
	if c.sealLocation.Load() == nil {
		c.seal = c.sealKey(w.sealLocation)
		if err := c.putSeal(); err != nil {
			w.fail(err)
			return
		}
		c.sealLocation.Store(&w.sealLocation)
	}
	mergedWrite{w}.complete(c.sealRevision, true, nil)
}

// putSeal creates a seal or changes the existing one, in a transaction of its own.
//
// The transaction that creates a seal must not carry any writes. It checks that the seal's mod revision is 0, which
// becomes true again if the seal is later deleted. A late duplicate would then succeed, and apply those writes twice.
func (c *Committer) putSeal() error {
	resp, err := c.send(nil)
	switch {
	case err != nil && c.endIfLeaseGone(err):
		return ErrSessionEnded
	case err != nil:
		return err
	case resp.Succeeded:
		c.setSealRevision(resp.Header.Revision)
	case c.sealChanged(resp) != nil:
		return ErrSessionEnded
	}
	return nil
}

// reconcile handles a seal that has changed, given a read of the seal and its marks. Usually an earlier attempt was
// applied and its answer was lost, and reconcile completes that attempt's writes. If the seal has an ID that this
// committer has not sent, another process is using the session, and reconcile ends the session and returns false.
func (c *Committer) reconcile(found []*mvccpb.KeyValue) bool {
	applied, mine := c.sent[txnIDIn(found[0])]
	if !mine {
		c.onEnd(ErrSessionCloned)
		return false
	}

	c.setSealRevision(found[0].ModRevision)
	// sim:reached committer: the seal shows a lost outcome
	c.resolve(applied, found[1:])
	return true
}

// resolve completes the writes of a transaction that was applied at the seal's revision, but whose response
// was lost. Writes that left a mark took their Else branch.
func (c *Committer) resolve(applied []mergedWrite, marks []*mvccpb.KeyValue) {
	not := map[string]bool{}
	for _, mark := range marks {
		not[string(mark.Key)] = mark.ModRevision == c.sealRevision
	}
	for i, mw := range applied {
		// sim:reached committer: a mark shows an Else branch; if not[c.mark(i)]
		mw.complete(c.sealRevision, !not[c.mark(i)], nil)
	}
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

// readHistory reads etcd's old revisions of the seal to find out which transaction, if any, was applied on top of the
// seal's last known revision. Only the first change matters: once the seal has changed or been deleted, no other
// transaction that was sent with that revision can be applied.
func (c *Committer) readHistory() error {
	first, err := c.conn.FirstChange(context.Background(), c.seal, c.sealRevision)
	if err != nil {
		return ErrUnknown
	}

	if len(first) > 0 && string(first[0].Key) == c.seal {
		if applied, mine := c.sent[txnIDIn(first[0])]; mine {
			c.sealRevision = first[0].ModRevision
			// sim:reached committer: the history shows a lost outcome
			c.resolve(applied, first[1:])
		}
	}
	clear(c.sent)
	return nil
}

func hasWaiter(batch []mergedWrite) bool {
	return slices.ContainsFunc(slices.Concat(batch...), func(w *Write) bool { return w.awaited.Load() })
}

// SealState is what has become of the seal of a session that has ended.
type SealState int

// These are the results of [Committer.ReadSeal].
const (
	SealOwn    SealState = iota // it was last written by this process, or the session has none
	SealCloned                  // another process has used the session for a write, as happens when a machine is cloned
	SealGone                    // it was deleted, usually with the lease, so no write that was sent can be applied any more
)

// ReadSeal waits until all submitted writes are decided, and then reads the seal.
func (c *Committer) ReadSeal(ctx context.Context) (SealState, error) {
	c.Flush() // from here on, the writer's fields do not change
	if c.sealRevision == 0 {
		return SealOwn, nil
	}

	seal := c.seal
	resp, err := conn.Hedge(ctx, c.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.conn.Etcd.Get(ctx, seal)
	})
	switch {
	case err != nil:
		return SealOwn, err
	case c.sealDeleted(resp.Kvs):
		return SealGone, nil
	}

	if _, mine := c.sent[txnIDIn(resp.Kvs[0])]; !mine && resp.Kvs[0].ModRevision != c.sealRevision {
		return SealCloned, nil
	}
	return SealOwn, nil
}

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

// advanceSeal changes the seal, so that nothing sent earlier can still be applied. If the store refuses puts,
// it deletes the seal instead. If the cluster refuses that too, for example because the user has lost a
// permission, it ends the session after a few tries; the end of the lease then removes whatever a late
// duplicate may still put.
func (c *Committer) advanceSeal() error {
	for try := 1; ; try++ {
		resp, err := c.send(nil)
		if err == nil && resp.Succeeded {
			c.setSealRevision(resp.Header.Revision)
			return nil
		}
		if errors.Is(err, rpctypes.ErrNoSpace) {
			deleteSeal := c.ifSealUnchanged(nil, clientv3.OpDelete(c.seal, clientv3.WithPrefix()))
			resp, err = c.conn.Send(c.ctx, conn.Policy{}, deleteSeal)
		}

		switch {
		case err == nil:
			return c.sealChanged(resp)
		case c.endIfLeaseGone(err):
			return ErrUnknown
		case try == maxRefusals:
			c.onEnd(fmt.Errorf("the cluster refuses all writes of this session: %w", err))
			return ErrUnknown
		}
		wait.Sleep(c.ctx, retryDelay)
	}
}

// sealChanged handles the response to a transaction that has deleted the seal, or has found it changed or gone. It
// completes the writes that turn out to have been applied, and chooses a new key for a seal that is gone. It returns
// ErrUnknown if the session is over.
func (c *Committer) sealChanged(resp *clientv3.TxnResponse) error {
	switch {
	case resp.Succeeded, c.sealDeleted(rangeOf(resp)): // deleted just now, by a duplicate, by hand, or with the lease
		if !resp.Succeeded {
			renew := func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
				return c.conn.Etcd.KeepAliveOnce(ctx, c.lease)
			}
			_, err := conn.Hedge(c.ctx, c.conn, conn.Policy{}, renew)
			if c.endIfLeaseGone(err) {
				return ErrUnknown
			}
			if c.readHistory() != nil {
				c.onEnd(ErrSealLost)
				return ErrUnknown
			}
		}

		// sim:reached committer: a deleted seal is replaced
		c.sealNumber++
		c.seal = c.sealKey(*c.sealLocation.Load())
		c.setSealRevision(0)
	case !c.reconcile(rangeOf(resp)):
		return ErrUnknown
	}
	return nil
}

// sealUnchanged reports whether the seal still has its last known revision, given a read of it.
func (c *Committer) sealUnchanged(found []*mvccpb.KeyValue) bool {
	return len(found) > 0 && string(found[0].Key) == c.seal && found[0].ModRevision == c.sealRevision
}

// sealDeleted reports whether the seal has been deleted, given a read of it, which may find only the marks that it has
// left behind. If the seal was created after its last known revision, then it was deleted, and a late duplicate of the
// request that first created it has brought it back.
func (c *Committer) sealDeleted(found []*mvccpb.KeyValue) bool {
	if len(found) == 0 || string(found[0].Key) != c.seal {
		return true
	}
	return c.sealRevision > 0 && found[0].CreateRevision > c.sealRevision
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

// txnIDIn returns the ID of the transaction that put a seal. A member may have added the user to the seal's value.
func txnIDIn(seal *mvccpb.KeyValue) string {
	return keys.ParseSeal(string(seal.Key), seal.Value, seal.Lease).TxnID
}

// rangeOf returns the seal and its marks, as read in the Else branch of a transaction.
func rangeOf(resp *clientv3.TxnResponse) []*mvccpb.KeyValue {
	if len(resp.Responses) == 0 {
		return nil
	}
	return resp.Responses[0].GetResponseRange().GetKvs()
}
