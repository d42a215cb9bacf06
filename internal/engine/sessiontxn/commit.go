package sessiontxn

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/lease"
)

// stuckTime is how long a transaction may go unanswered before the committer gives up on it, in case something
// about the transaction itself keeps it from getting through; see handleFailure.
//
// [conn.Hedge] waits for at most half of this time before it tries to send a duplicate, although its budget for
// duplicates can delay that further. With a shorter time, clients would therefore send duplicates sooner, just when
// the members are slow.
const stuckTime = 8 * time.Second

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
