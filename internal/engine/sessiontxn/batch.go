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

// group is one of the writes in a transaction. It is usually a single Write, but concurrent puts under one claim are
// merged into a group with one set of compares; see [Request.Common]. It never changes once it has been sent.
type group []*Write

// unfinished returns the writes of the group whose outcome is not known yet.
func (g group) unfinished() group { return slices.DeleteFunc(slices.Clone(g), (*Write).finished) }

// isFlat reports whether a batch is sent in the flat form; see the package comment.
func isFlat(batch []group) bool {
	return len(batch) == 1 && len(batch[0]) == 1 && !batch[0][0].Optimistic && !batch[0][0].notFlat
}

// complete gives each write of the group its outcome and its share of found, the responses to the group's operations.
// found is nil if the response was lost, or had only a revision.
func (g group) complete(revision int64, applied bool, found []*pb.ResponseOp) {
	if found != nil && applied && g[0].Common != nil {
		found = found[1:]
	}

	for _, w := range g {
		var own []*pb.ResponseOp
		switch {
		case found == nil:
		case applied && w.short != nil: // a short transaction is always alone in its group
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

// thenOps returns all operations of the group.
func (g group) thenOps() (ops []clientv3.Op) {
	if g[0].Common != nil {
		ops = append(ops, *g[0].Common)
	}
	for _, w := range g {
		ops = append(ops, w.Then...)
	}
	return ops
}

// ops returns how many operations the group adds to a transaction, counted as etcd does.
func (g group) ops() int { return max(depth(g.thenOps()), len(g[0].If), len(g[0].Else)+1) }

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

// joins reports whether a write can join the group: it must be under the same claim and write different keys.
func (g group) joins(next *Write) bool {
	with := g[0].Common
	if with == nil || next.Common == nil {
		return false
	}
	if !bytes.Equal(with.KeyBytes(), next.Common.KeyBytes()) || !bytes.Equal(with.ValueBytes(), next.Common.ValueBytes()) {
		return false
	}

	for _, op := range g.thenOps() {
		for _, other := range next.Then {
			if bytes.Equal(op.KeyBytes(), other.KeyBytes()) {
				return false
			}
		}
	}
	return true
}

// next returns the writes for the next transaction: all queued writes, except those
// that must wait for an earlier write on the same lock.
func (c *Committer) next() []group {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) == 1 {
		alone := c.waiting
		c.waiting = nil
		return []group{alone}
	}

	b := batch{locks: map[string]lockState{}}
	var rest []*Write
	for i, w := range c.waiting {
		if b.full {
			rest = append(rest, c.waiting[i:]...)
			break
		}
		w.expand()
		if !b.take(w) {
			rest = append(rest, w)
		}
	}

	c.waiting = rest
	return b.groups
}

// batch is the content of one transaction.
type batch struct {
	groups    []group
	locks     map[string]lockState
	size, ops int
	full      bool
}

// lockState is what a batch does with one lock.
type lockState struct {
	last     int  // the index of the last group that touches the lock
	enqueued bool // one of the groups puts a claim on the lock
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

	g := group{w}
	if at < len(b.groups) {
		g = append(slices.Clip(b.groups[at]), w)
	}
	size, ops := b.size+w.size(), max(b.ops, g.ops())
	groups := max(at+1, len(b.groups))
	if len(b.groups) > 0 && (w.sealLocation != "" || groups > maxBatch || size > maxBytes || 1+groups+ops > maxOps) {
		// sim:reached committer: a batch is full
		b.full = true
		return false
	}

	if at < len(b.groups) {
		b.groups[at] = g
	} else {
		b.groups = append(b.groups, g)
	}
	b.size, b.ops = size, ops
	for _, lock := range w.Locks {
		b.locks[lock] = lockState{last: at, enqueued: b.locks[lock].enqueued || w.Enqueues}
	}
	return true
}

// place returns the index of the group for a write, which may be a new group. It returns false if the write
// must wait.
func (b *batch) place(w *Write) (at int, ok bool) {
	for _, lock := range w.Locks {
		switch earlier, concerned := b.locks[lock]; {
		case !concerned:
		case earlier.deferred, earlier.enqueued && w.Enqueues:
			return 0, false
		case b.groups[earlier.last].joins(w):
			return earlier.last, true
		case !w.Independent:
			return 0, false
		}
	}
	return len(b.groups), true
}
