package sessiontxn

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd's default limit is 128 operations per transaction: those of the transaction
// itself, plus those of the largest transaction inside it.
const (
	maxOps   = 128
	maxBatch = 100
	maxBytes = 128 << 10 // larger writes go alone, so that others need not wait for them
)

// mergedWrite is one nested transaction of a batch: a single If, Then and Else. Usually it carries one Write. If a holder
// puts several records at once, their Writes check the same claim and have the same put of the fence, so they are
// merged; see [Request.Mergeable]. A mergedWrite never changes once it has been sent.
type mergedWrite []*Write

// unfinished returns the writes in mw whose outcome is not known yet.
func (mw mergedWrite) unfinished() mergedWrite {
	return slices.DeleteFunc(slices.Clone(mw), (*Write).finished)
}

// isFlat reports whether a batch is sent in the flat form; see the package comment.
func isFlat(batch []mergedWrite) bool {
	return len(batch) == 1 && len(batch[0]) == 1 && !batch[0][0].MayConflict && !batch[0][0].notFlat
}

// complete gives each write in mw its outcome and its share of found, the responses to mw's operations.
// found is nil if the response was lost, or had only a revision.
func (mw mergedWrite) complete(revision int64, applied bool, found []*pb.ResponseOp) {
	if found != nil && applied && mw[0].sharedPut != nil {
		found = found[1:]
	}

	for _, w := range mw {
		var own []*pb.ResponseOp
		switch {
		case found == nil:
		case applied && w.short != nil: // a short transaction is never merged
			own = found
		case applied:
			own, found = found[:len(w.Then):len(w.Then)], found[len(w.Then):]
		default:
			own = found[:len(w.Else)]
		}

		if !w.finished() {
			w.Applied = applied
			w.Revision = revision
			w.Responses = own
			w.close()
		}
	}
}

// thenOps returns the operations of all writes in mw.
func (mw mergedWrite) thenOps() (ops []clientv3.Op) {
	if mw[0].sharedPut != nil {
		ops = append(ops, *mw[0].sharedPut)
	}
	for _, w := range mw {
		ops = append(ops, w.Then...)
	}
	return ops
}

// ops returns how many operations mw adds to a transaction, counted as etcd does.
func (mw mergedWrite) ops() int { return max(depth(mw.thenOps()), len(mw[0].If), len(mw[0].Else)+1) }

// depth counts operations as etcd does: those on one level, plus those of the largest
// transaction among them.
func depth(ops []clientv3.Op) int {
	inner := 0
	for _, op := range ops {
		if op.IsTxn() {
			_, then, otherwise := op.Txn()
			inner = max(inner, depth(then), depth(otherwise))
		}
	}
	return len(ops) + inner
}

// joins reports whether a write can be merged into mw: it must be under the same claim and write different keys.
func (mw mergedWrite) joins(next *Write) bool {
	with := mw[0].sharedPut
	if with == nil || next.sharedPut == nil {
		return false
	}
	if !bytes.Equal(with.KeyBytes(), next.sharedPut.KeyBytes()) || !bytes.Equal(with.ValueBytes(), next.sharedPut.ValueBytes()) {
		return false
	}

	for _, op := range mw.thenOps() {
		for _, other := range next.Then {
			if bytes.Equal(op.KeyBytes(), other.KeyBytes()) {
				return false
			}
		}
	}
	return true
}

// next returns the writes for the next transaction: as many queued writes as fit, except those
// that must wait for an earlier write on the same lock.
//
// Each new claim on a lock needs a transaction of its own. So of the writes that must wait, the new claims go last, or
// a release would wait for as many commits as there are callers who want its lock. The oldest of them keeps its place,
// so that a holder that keeps writing cannot hold them up forever.
func (c *Committer) next() []mergedWrite {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) == 1 {
		alone := c.waiting
		c.waiting = nil
		return []mergedWrite{alone}
	}

	b := batch{locks: map[string]lockState{}}
	var deferred, claims, rest []*Write
	hasClaim := false // whether deferred has a new claim
	for i, w := range c.waiting {
		if b.full {
			rest = c.waiting[i:]
			break
		}

		w.expand()
		switch {
		case b.take(w):
		case w.Enqueues && hasClaim:
			claims = append(claims, w)
		default:
			// sim:reached committer: a write overtakes new claims; if len(claims) > 0
			deferred = append(deferred, w)
			hasClaim = hasClaim || w.Enqueues
		}
	}

	c.waiting = slices.Concat(deferred, claims, rest)
	return b.writes
}

// batch is the content of one transaction.
type batch struct {
	writes    []mergedWrite
	locks     map[string]lockState
	size, ops int
	full      bool
}

// lockState tracks a batch's writes on one lock.
type lockState struct {
	last     int  // the index of the last mergedWrite that touches the lock
	enqueued bool // one of the writes puts a claim on the lock
	deferred bool // a write on the lock waits for the next transaction, and so must all later ones
}

// take adds a write and returns true, unless the batch is full or the write must wait for
// an earlier one on the same lock.
func (b *batch) take(w *Write) bool {
	at, ok := b.place(w)
	if !ok {
		for _, lock := range w.Locks {
			// sim:reached committer: a write waits for one on its lock
			b.locks[lock] = lockState{deferred: true}
		}
		return false
	}

	mw := mergedWrite{w}
	if at < len(b.writes) {
		mw = append(slices.Clip(b.writes[at]), w)
	}
	size, ops := b.size+w.size(), max(b.ops, mw.ops())
	count := max(at+1, len(b.writes))
	if len(b.writes) > 0 && (w.sealLocation != "" || count > maxBatch || size > maxBytes || 1+count+ops > maxOps) {
		// sim:reached committer: a batch is full
		b.full = true
		return false
	}

	if at < len(b.writes) {
		b.writes[at] = mw
	} else {
		b.writes = append(b.writes, mw)
	}
	b.size, b.ops = size, ops
	for _, lock := range w.Locks {
		b.locks[lock] = lockState{last: at, enqueued: b.locks[lock].enqueued || w.Enqueues}
	}
	return true
}

// place returns the index in b.writes for a write: that of the mergedWrite that it can join, or else that of a new
// one. It returns false if the write must wait.
func (b *batch) place(w *Write) (at int, ok bool) {
	for _, lock := range w.Locks {
		switch earlier, concerned := b.locks[lock]; {
		case !concerned:
		case earlier.deferred, earlier.enqueued && w.Enqueues:
			return 0, false
		case b.writes[earlier.last].joins(w):
			return earlier.last, true
		case !w.MayShareTxn:
			return 0, false
		}
	}
	return len(b.writes), true
}
