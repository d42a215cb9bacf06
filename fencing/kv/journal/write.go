package journal

import (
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

// Write is one transaction of a session. The fields up to Common describe what to do. The
// other exported fields are the result, once the write is done.
type Write struct {
	Locks []string       // the locks that it concerns; writes on the same lock go together only if they share Common
	If    []clientv3.Cmp // if one does not hold, nothing is written
	Then  []clientv3.Op
	Else  []clientv3.Op // reads that show why

	// Common is an operation that all writes under the same claim have in common, such as
	// the put of its fence. These writes compare nothing but the claim, and go together.
	Common *clientv3.Op

	Applied  bool             // whether the compares held
	Revision int64            // of the store when this was decided
	Found    []*pb.ResponseOp // the answers to Then or Else; nil if they were lost
	Err      error

	done      chan struct{}
	sealAt    string // where to put the seal; for a write that does nothing else, see Journal.Begin
	isDelete  bool   // see NewDelete
	stuck     bool   // it has been without an answer for a long time
	lead      int    // how many operations come before its own, see After
	onDone    func() // called when the outcome is known, before done is closed
	unawaited bool   // no caller waits for it; under Journal.mu
}

// NewDelete returns a write that deletes a key if it has not changed. It is applied at most
// once even without a seal, and also in a full store. onDone is called when the outcome is
// known, before Done is closed, unless Cancel is called.
func NewDelete(lock string, compare clientv3.Cmp, key string, onDone func()) *Write {
	return &Write{onDone: onDone, Locks: []string{lock}, If: []clientv3.Cmp{compare}, Then: []clientv3.Op{clientv3.OpDelete(key)}, isDelete: true, done: make(chan struct{})}
}

// After returns a write that first deletes a key, and then does what w does. If there
// is nothing to delete, it does nothing. If it is applied, both writes are; see
// AppliedBy.
func (w *Write) After(first *Write) *Write {
	both := *w
	both.If = append(first.If[:1:1], w.If...)
	both.Then = append(first.Then[:1:1], w.Then...)
	both.lead, both.done, both.onDone = 1, make(chan struct{}), nil
	return &both
}

// AppliedBy marks a write as applied, because another write has included it.
func (w *Write) AppliedBy(by *Write) {
	w.Applied, w.Revision = true, by.Revision
	w.close()
}

// Cancel marks a write as not sent, because what it would delete is in use again.
func (w *Write) Cancel() {
	w.onDone = nil
	w.fail(ErrNotSent)
}

// Done returns a channel that is closed when the outcome is known.
func (w *Write) Done() <-chan struct{} { return w.done }

func (w *Write) finished() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// fail ends a write that is not applied, or whose outcome is unknown.
func (w *Write) fail(err error) {
	w.Err = err
	w.close()
}

func (w *Write) close() {
	if w.onDone != nil {
		w.onDone()
	}
	close(w.done)
}

// group is sent as one write. It is a single write, or several with a common operation;
// see [Write.Common]. It never changes once it has been sent.
type group []*Write

// open returns the writes of the group whose outcome is not known yet.
func (g group) open() group { return slices.DeleteFunc(slices.Clone(g), (*Write).finished) }

// complete ends the writes of the group with their result. found may be nil.
func (g group) complete(revision int64, applied bool, found []*pb.ResponseOp) {
	if found != nil && applied && g[0].Common != nil {
		found = found[1:]
	}
	for _, w := range g {
		var own []*pb.ResponseOp
		switch {
		case found == nil:
		case applied:
			own, found = found[w.lead:len(w.Then):len(w.Then)], found[len(w.Then):]
		default:
			own = found[:len(w.Else)]
		}
		if !w.finished() {
			w.Applied, w.Revision, w.Found = applied, revision, own
			w.close()
		}
	}
}

// does returns all operations of the group.
func (g group) does() (ops []clientv3.Op) {
	if g[0].Common != nil {
		ops = append(ops, *g[0].Common)
	}
	for _, w := range g {
		ops = append(ops, w.Then...)
	}
	return ops
}

// ops returns how many operations the group adds to a transaction, counted as etcd does.
func (g group) ops() int { return max(depth(g.does()), len(g[0].If), len(g[0].Else)+1) }

// size estimates how many bytes the write adds to a transaction.
func (w *Write) size() int {
	size := 64 * (len(w.If) + len(w.Then) + len(w.Else))
	for _, op := range w.Then {
		size += len(op.KeyBytes()) + len(op.ValueBytes())
	}
	return size
}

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

// joins reports whether a write can go with the group: it is under the same claim, and
// writes other keys.
func (g group) joins(next *Write) bool {
	with := g[0].Common
	if with == nil || next.Common == nil || string(with.KeyBytes()) != string(next.Common.KeyBytes()) || string(with.ValueBytes()) != string(next.Common.ValueBytes()) {
		return false
	}
	for _, op := range g.does() {
		for _, other := range next.Then {
			if string(op.KeyBytes()) == string(other.KeyBytes()) {
				return false
			}
		}
	}
	return true
}

// next returns the writes for the next transaction: all that are in line, except those
// that must wait for an earlier write on the same lock. If there are none, it returns
// nil, and the writer stops.
func (j *Journal) next() []group {
	j.mu.Lock()
	defer j.mu.Unlock()
	b := batch{on: map[string]int{}}
	var rest []*Write
	for i, w := range j.waiting {
		if b.full {
			rest = append(rest, j.waiting[i:]...)
			break
		}
		if !b.take(w) {
			rest = append(rest, w)
		}
	}
	j.waiting, j.flying = rest, b.groups
	if len(b.groups) == 0 {
		j.writing = false
		j.idle.Broadcast()
	}
	return b.groups
}

// batch is the content of one transaction.
type batch struct {
	groups     []group
	on         map[string]int // by lock, the number of the group that concerns it, or later if a write on it must wait
	bytes, ops int
	full       bool
}

const later = -1

// take adds a write and returns true, unless the batch is full or the write must wait for
// an earlier one on the same lock.
func (b *batch) take(w *Write) bool {
	at, taken := b.before(w)
	next := group{w}
	if taken && at != later && b.groups[at].joins(w) {
		next = append(b.groups[at][:len(b.groups[at]):len(b.groups[at])], w)
	} else if taken {
		at = later
	} else {
		at = len(b.groups)
	}
	bytes, ops := b.bytes+w.size(), max(b.ops, next.ops())
	if at != later && len(b.groups) > 0 {
		b.full = w.sealAt != "" || at == maxBatch || bytes > maxBytes || max(at+1, len(b.groups))+1+ops > maxOps
	}
	if b.full {
		return false
	}
	for _, lock := range w.Locks { // later writes on these locks join this one, or wait behind it
		b.on[lock] = at
	}
	switch at {
	case later:
		return false
	case len(b.groups):
		b.groups = append(b.groups, next)
	default:
		b.groups[at] = next
	}
	b.bytes, b.ops = bytes, ops
	return true
}

// before finds an earlier write on one of the same locks.
func (b *batch) before(w *Write) (at int, taken bool) {
	for _, lock := range w.Locks {
		if at, taken = b.on[lock]; taken {
			return at, true
		}
	}
	return 0, false
}
