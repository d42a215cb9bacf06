package journal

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
	// stuckTime is how long a transaction may go unanswered before a different one is tried, in case
	// something about the transaction itself keeps it from getting through. A duplicate is sent after half of
	// this time at the latest, so a shorter one would make a fleet duplicate every write while the members are slow.
	stuckTime = 8 * time.Second

	// retryDelay is the pause before a refused request is retried.
	retryDelay = time.Second

	// maxRefusals is how many times the cluster may refuse to change the seal before the session ends.
	maxRefusals = 4
)

func (j *Journal) sealKey(at string) string {
	return j.space.Seal(at, int64(j.lease)) + "/" + strconv.Itoa(j.sealNumber)
}

func (j *Journal) mark(i int) string { return j.seal + "/" + strconv.Itoa(i) }

// write sends a batch, and returns when all of its writes are decided.
func (j *Journal) write(batch []group) {
	batch = unfinished(batch)
	switch {
	case len(batch) == 0:
		return
	case j.ctx.Err() != nil:
		j.refuseAll(batch, ErrOver)
		return
	case batch[0][0].sealAt != "":
		j.putFirstSeal(batch[0][0])
		j.write(batch[1:])
		return
	case j.sealRevision == 0: // the previous seal was deleted because the store was full
		if err := j.putSeal(); err != nil {
			j.refuseAll(batch, err)
			return
		}
	}

	resp, err := j.send(batch)
	switch {
	case err != nil && j.endIfLeaseGone(err):
		j.endWith(batch)
	case err != nil:
		j.handleRefusal(batch, err)
	case resp.Succeeded && len(resp.Responses) == 0: // the short answer to a step
		j.setSealRevision(resp.Header.Revision)
		batch[0][0].uncontended = true
		batch[0].complete(j.sealRevision, true, nil)
	case resp.Succeeded && isFlat(batch):
		j.setSealRevision(resp.Header.Revision)
		batch[0].complete(j.sealRevision, true, resp.Responses[1:])
	case resp.Succeeded:
		j.setSealRevision(resp.Header.Revision)
		for i, g := range batch {
			t := resp.Responses[i+1].GetResponseTxn()
			g.complete(j.sealRevision, t.Succeeded, t.Responses)
		}
	case isFlat(batch) && j.sealUnchanged(rangeOf(resp)):
		// sim:reached journal: a flat write is sent again in full
		batch[0][0].notFlat = true
		j.write(batch)
	case j.sealChanged(resp) == nil:
		j.write(batch) // skips the writes that turned out to be applied
	default:
		j.endWith(batch)
	}
}

// unfinished returns the writes of a batch that are still undecided. The others may have been applied by an
// earlier duplicate.
func unfinished(batch []group) (left []group) {
	if !slices.ContainsFunc(batch, func(g group) bool { return slices.ContainsFunc(g, (*Write).finished) }) {
		return batch
	}

	for _, g := range batch {
		if g = g.unfinished(); len(g) > 0 {
			left = append(left, g)
		}
	}
	return left
}

// send sends one transaction until it is answered, takes too long, or the session ends.
func (j *Journal) send(batch []group) (*clientv3.TxnResponse, error) {
	// sim:reached journal: writes share a transaction; if len(batch) > 1
	name := rand.Text()
	j.sent[name] = batch
	txn := j.transaction(batch, name)
	if len(batch) == 0 {
		return j.conn.Send(j.ctx, conn.Policy{}, txn)
	}

	ctx, cancel := context.WithTimeout(j.ctx, stuckTime)
	defer cancel()

	policy := conn.Policy{Bytes: batch[0][0].size()} // large writes go alone
	if !slices.ContainsFunc(batch, func(g group) bool { return g[0].urgent() }) {
		txn.Class = conn.NewWork
		return j.conn.TrySend(ctx, policy, txn)
	}
	return j.conn.Send(ctx, policy, txn)
}

// transaction returns the transaction that gives the seal a new name, and carries out a batch.
func (j *Journal) transaction(batch []group, name string) conn.Txn {
	if isFlat(batch) && batch[0][0].step != nil {
		step := *batch[0][0].step
		step.Lease = int64(j.lease)
		step.Seal = j.seal
		step.SealRevision = j.sealRevision
		step.SealValue = name
		return conn.Txn{Step: &step}
	}

	then := []clientv3.Op{clientv3.OpPut(j.seal, name, clientv3.WithLease(j.lease))}
	var ifs []clientv3.Cmp
	if isFlat(batch) {
		ifs = batch[0][0].If
		then = append(then, batch[0].thenOps()...)
	} else {
		for i, g := range batch {
			g[0].expand()
			putMark := clientv3.OpPut(j.mark(i), "", clientv3.WithLease(j.lease))
			then = append(then, clientv3.OpTxn(g[0].If, g.thenOps(), append(slices.Clip(g[0].Else), putMark)))
		}
	}
	return j.ifSealUnchanged(ifs, then...)
}

// ifSealUnchanged returns a transaction that applies the operations if the seal is unchanged and ifs hold,
// and otherwise reads the seal. The transaction is built before the first attempt, because a late duplicate
// must not pick up the writer's later state.
func (j *Journal) ifSealUnchanged(ifs []clientv3.Cmp, then ...clientv3.Op) conn.Txn {
	unmoved := clientv3.Compare(clientv3.ModRevision(j.seal), "=", j.sealRevision)
	seal := clientv3.OpGet(j.seal, clientv3.WithPrefix())
	return conn.Txn{If: append([]clientv3.Cmp{unmoved}, ifs...), Then: then, Else: []clientv3.Op{seal}}
}

// setSealRevision records the seal's new revision. Nothing that was sent before can be applied any
// more.
func (j *Journal) setSealRevision(revision int64) {
	j.sealRevision = revision
	clear(j.sent)
	j.backoff.Reset()
}

// putFirstSeal creates the first seal at the place that w names, unless a seal already exists.
func (j *Journal) putFirstSeal(w *Write) {
	if j.sealLocation.Load() == nil {
		j.seal = j.sealKey(w.sealAt)
		if err := j.putSeal(); err != nil {
			w.fail(err)
			return
		}
		j.sealLocation.Store(&w.sealAt)
	}
	group{w}.complete(j.sealRevision, true, nil)
}

// putSeal creates a seal or changes the existing one. It includes no writes, because a write sent while there
// is no seal could be applied a second time after the seal is deleted.
func (j *Journal) putSeal() error {
	resp, err := j.send(nil)
	switch {
	case err != nil && j.endIfLeaseGone(err):
		return ErrOver
	case err != nil:
		return err
	case resp.Succeeded:
		j.setSealRevision(resp.Header.Revision)
	case j.sealChanged(resp) != nil:
		return ErrOver
	}
	return nil
}

// reconcile handles a seal that has changed. It completes the writes that were applied, and reports whether
// the session continues.
func (j *Journal) reconcile(found []*mvccpb.KeyValue) bool {
	applied, mine := j.sent[nameIn(found[0])]
	if string(found[0].Key) != j.seal || !mine {
		j.onEnd(ErrCopied)
		return false
	}

	j.setSealRevision(found[0].ModRevision)
	// sim:reached journal: the seal shows a lost outcome
	j.resolve(applied, found[1:])
	return true
}

// resolve completes the writes of a transaction that was applied at the seal's revision, but whose response
// was lost. Writes that left a mark took their Else branch.
func (j *Journal) resolve(applied []group, marks []*mvccpb.KeyValue) {
	not := map[string]bool{}
	for _, mark := range marks {
		not[string(mark.Key)] = mark.ModRevision == j.sealRevision
	}
	for i, g := range applied {
		// sim:reached journal: a mark shows an Else branch; if not[j.mark(i)]
		g.complete(j.sealRevision, !not[j.mark(i)], nil)
	}
}

// endIfLeaseGone ends the session if err says that etcd no longer knows the lease. It reports whether the
// session is over.
func (j *Journal) endIfLeaseGone(err error) bool {
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		j.onEnd(lease.ErrGone)
	}
	return j.ctx.Err() != nil || errors.Is(err, rpctypes.ErrLeaseNotFound)
}

// endWith settles the writes in the last batch of a session that is over.
func (j *Journal) endWith(batch []group) {
	if somebodyWaits(batch) {
		_ = j.readHistory()
	}
	j.refuseAll(batch, ErrOver)
}

// readHistory uses the seal's history to find out which transaction, if any, was applied on top of the seal's
// last known revision. Once the seal has changed or been deleted, no other can be applied.
func (j *Journal) readHistory() error {
	first, err := j.conn.FirstChange(context.Background(), j.seal, j.sealRevision)
	if err != nil {
		return ErrUnknown
	}

	if len(first) > 0 && string(first[0].Key) == j.seal {
		if applied, mine := j.sent[nameIn(first[0])]; mine {
			j.sealRevision = first[0].ModRevision
			// sim:reached journal: the history shows a lost outcome
			j.resolve(applied, first[1:])
		}
	}
	clear(j.sent)
	return nil
}

func somebodyWaits(batch []group) bool {
	return slices.ContainsFunc(slices.Concat(batch...), func(w *Write) bool { return w.awaited.Load() })
}

// Copied reports whether another process has written under the session.
func (j *Journal) Copied(ctx context.Context) (bool, error) {
	j.Flush() // from here on, the writer's fields do not change
	if j.sealRevision == 0 {
		return false, nil
	}

	seal := j.seal
	resp, err := conn.Hedge(ctx, j.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return j.conn.Etcd.Get(ctx, seal)
	})
	if err != nil || j.sealDeleted(resp.Kvs) || resp.Kvs[0].ModRevision == j.sealRevision {
		return false, err
	}

	_, mine := j.sent[nameIn(resp.Kvs[0])]
	return !mine, nil
}

// handleRefusal deals with a transaction that was refused or not answered. If one of its writes may be the
// cause, handleRefusal isolates that write.
func (j *Journal) handleRefusal(batch []group, refusal error) {
	mayBackOff := errors.Is(refusal, conn.ErrOverloaded) && !errors.Is(refusal, conn.ErrDuplicateRefused)
	switch first := batch[0]; {
	case mayBackOff && somebodyWaits(batch) && j.backOff():
		j.write(batch)
	case errors.Is(refusal, conn.ErrOverloaded):
		j.refuseAll(batch, errors.Join(refusal, j.advanceSeal()))
	case !conn.Answered(refusal) && !first[0].stuck: // the cluster may have been unavailable
		for _, w := range slices.Concat(batch...) {
			// sim:reached journal: a transaction is stuck
			w.stuck = true
		}

		switch err := j.putSeal(); {
		case errors.Is(err, ErrOver):
			j.endWith(batch)
		case err != nil:
			j.handleRefusal(batch, err)
		default:
			j.write(batch)
		}
	case errors.Is(refusal, rpctypes.ErrNoSpace): // none of the writes caused this
		j.refuseAll(batch, errors.Join(refusal, j.advanceSeal()))
	case len(batch) > 1:
		// sim:reached journal: a refused batch is split
		j.write(batch[:len(batch)/2])
		j.write(batch[len(batch)/2:])
	case len(first) > 1:
		for _, w := range first {
			j.write([]group{{w}})
		}
	default:
		j.refuseAll(batch, errors.Join(refusal, j.advanceSeal()))
	}
}

// backOff waits before claims are resent. It returns false as soon as an urgent write is queued.
func (j *Journal) backOff() bool {
	// sim:reached journal: it backs off from overload
	ctx, cancel := j.untilUrgent()
	defer cancel()
	return j.backoff.Sleep(ctx) || j.ctx.Err() != nil // if the session is over, Journal.write fails the batch
}

// advanceSeal changes the seal, so that nothing sent earlier can still be applied. If the store refuses puts,
// it deletes the seal instead. If the cluster refuses that too, for example because the user has lost a
// permission, it ends the session after a few tries; the end of the lease then removes whatever a late
// duplicate may still put.
func (j *Journal) advanceSeal() error {
	for try := 1; ; try++ {
		resp, err := j.send(nil)
		if err == nil && resp.Succeeded {
			j.setSealRevision(resp.Header.Revision)
			return nil
		}
		if errors.Is(err, rpctypes.ErrNoSpace) {
			deleteSeal := j.ifSealUnchanged(nil, clientv3.OpDelete(j.seal, clientv3.WithPrefix()))
			resp, err = j.conn.Send(j.ctx, conn.Policy{}, deleteSeal)
		}

		switch {
		case err == nil:
			return j.sealChanged(resp)
		case j.endIfLeaseGone(err):
			return ErrUnknown
		case try == maxRefusals:
			j.onEnd(fmt.Errorf("the cluster refuses all writes of this session: %w", err))
			return ErrUnknown
		}
		wait.Sleep(j.ctx, retryDelay)
	}
}

// sealChanged records that the seal has changed or was deleted.
func (j *Journal) sealChanged(resp *clientv3.TxnResponse) error {
	switch {
	case resp.Succeeded, j.sealDeleted(rangeOf(resp)): // deleted just now, by a duplicate, by hand, or with the lease
		if !resp.Succeeded {
			renew := func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
				return j.conn.Etcd.KeepAliveOnce(ctx, j.lease)
			}
			_, err := conn.Hedge(j.ctx, j.conn, conn.Policy{}, renew)
			if j.endIfLeaseGone(err) {
				return ErrUnknown
			}
			if j.readHistory() != nil {
				j.onEnd(ErrSealLost)
				return ErrUnknown
			}
		}

		// sim:reached journal: a deleted seal is replaced
		j.sealNumber++
		j.seal = j.sealKey(*j.sealLocation.Load())
		j.setSealRevision(0)
	case !j.reconcile(rangeOf(resp)):
		return ErrUnknown
	}
	return nil
}

// sealUnchanged reports whether the seal still has its last known revision, given a read of it.
func (j *Journal) sealUnchanged(found []*mvccpb.KeyValue) bool {
	return len(found) > 0 && string(found[0].Key) == j.seal && found[0].ModRevision == j.sealRevision
}

// sealDeleted reports whether the seal has been deleted, given a read of it. If the seal was created after its last
// known revision, then it was deleted, and a late duplicate of the request that first created it has brought it back.
func (j *Journal) sealDeleted(found []*mvccpb.KeyValue) bool {
	return len(found) == 0 ||
		(j.sealRevision > 0 && string(found[0].Key) == j.seal && found[0].CreateRevision > j.sealRevision)
}

// refuseAll ends writes that will not be sent again.
func (j *Journal) refuseAll(batch []group, err error) {
	for _, w := range slices.Concat(unfinished(batch)...) {
		if errors.Is(err, ErrOver) && j.mayBeApplied(w) {
			// sim:reached journal: an outcome stays unknown
			w.fail(ErrUnknown)
			continue
		}
		j.refuse(w, err)
	}
}

// mayBeApplied reports whether a write was sent with the current seal, and so may still be
// applied.
func (j *Journal) mayBeApplied(w *Write) bool {
	for _, batch := range j.sent {
		if slices.ContainsFunc(batch, func(g group) bool { return slices.Contains(g, w) }) {
			return true
		}
	}
	return false
}

// refuse ends a write that cannot be sent with a seal. If the store is full, a delete is sent without the
// seal. A delete that is refused for any other reason is retried until the session ends, because nothing else
// would remove the claim.
func (j *Journal) refuse(w *Write, err error) {
	switch {
	case !w.isDelete():
		w.fail(err)
		return
	case !errors.Is(err, rpctypes.ErrNoSpace):
		j.retryLater(w)
		w.fail(err)
		return
	}

	w.expand()
	// sim:reached journal: a full store takes a delete without a seal
	var attempts atomic.Int64
	resp, err := conn.Hedge(j.ctx, j.conn, conn.Policy{}, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		attempts.Add(1)
		return j.conn.Etcd.Txn(ctx).If(w.If...).Then(w.Then...).Else(w.Else...).Commit()
	})
	if err != nil {
		j.retryLater(w)
		w.fail(err)
		return
	}

	// If a second attempt finds nothing to delete, the first one has usually deleted it.
	group{w}.complete(resp.Header.Revision, resp.Succeeded || attempts.Load() > 1, nil)
}

// retryLater submits a delete again after a pause. The retry takes over w's onDone callback.
func (j *Journal) retryLater(w *Write) {
	if j.ctx.Err() != nil {
		return
	}
	// sim:reached journal: a refused delete is retried
	retry := NewDelete(w.Locks[0], w.step.Claim, fencing.Token(w.step.Token), w.onDone)
	w.onDone = nil
	time.AfterFunc(retryDelay, func() { j.Submit(retry, Now) })
}

// nameIn returns the name of the transaction that put a seal. A member may have added the user to the seal's value.
func nameIn(seal *mvccpb.KeyValue) string {
	return keys.ParseSeal(string(seal.Key), seal.Value, seal.Lease).Name
}

// rangeOf returns the seal and its marks, as read in the Else branch of a transaction.
func rangeOf(resp *clientv3.TxnResponse) []*mvccpb.KeyValue {
	if len(resp.Responses) == 0 {
		return nil
	}
	return resp.Responses[0].GetResponseRange().GetKvs()
}
