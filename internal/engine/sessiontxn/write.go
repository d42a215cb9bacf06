package sessiontxn

import (
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Request is an etcd transaction on the keys of some locks. It says what a [Write] does. Package kvstore also uses it for
// what it sends without a session, where the flags have no effect.
type Request struct {
	Op    string         // describes a request of the store in errors, as in `get "balance" of accounts/42#7`
	Locks []string       // the locks that the write concerns
	If    []clientv3.Cmp // if any compare fails, nothing is written
	Then  []clientv3.Op
	Else  []clientv3.Op // reads that show why a compare failed

	// etcd evaluates all compares of a transaction before it applies any write. So writes on one lock go in separate
	// transactions, unless Mergeable or MayShareTxn says that they can share one.
	//
	// Mergeable means that the write checks only that its claim holds the lock, and that the last operation of Then is
	// the put of the fence. Such writes under one claim are merged into one that has the put only once, because etcd
	// refuses a transaction that puts a key twice. Only the compares of the first are sent.
	Mergeable bool
	// MayShareTxn means that no earlier write of the session can change the result of this write's compares,
	// so it can follow them in the same transaction. That is how a lock is released and reacquired in one
	// commit.
	MayShareTxn bool
	// Enqueues means that the write puts a claim. Two claims on one lock never share a transaction, since
	// they would have the same token.
	Enqueues bool
	// MayConflict means that the write's compares often fail. It is therefore always sent as a nested transaction.
	// In the flat form (see the package comment in committer.go), a failed compare would cost a second round trip.
	MayConflict bool
}

// Result is the outcome of a [Request].
type Result struct {
	Applied   bool             // whether the compares held
	Revision  int64            // the store's revision when the write was decided
	Responses []*pb.ResponseOp // the answers to Then or Else; nil if they were lost, or if the member sent only a revision
	Err       error

	// uncontended means that the member answered with only a revision. The write was applied, and if it put a claim,
	// no other claim was ahead of that one.
	uncontended bool
}

// Found returns the keys that the i-th operation has read.
func (r Result) Found(i int) []*mvccpb.KeyValue { return r.Responses[i].GetResponseRange().GetKvs() }

// First returns the first key that the i-th operation has read, or nil.
func (r Result) First(i int) *mvccpb.KeyValue {
	if found := r.Found(i); len(found) > 0 {
		return found[0]
	}
	return nil
}

// Write is one transaction of a session, on its way through the committer. The caller must not change the
// Request after submitting the write, or read the Result before the write is done.
type Write struct {
	Request
	Result

	// short is the write in an abbreviated form, which has only its keys and values. It takes the place of If and Then
	// in a write that puts one exclusive claim, or deletes a claim. Its fields for the seal are filled in when it is sent.
	short *txnstream.ShortTxn

	sharedPut *clientv3.Op // the put of the fence, which NewWrite takes out of a Mergeable request's Then

	done         chan struct{}
	sealLocation string      // the first seal's location; set only by EnsureSeal, whose write does nothing else
	notFlat      bool        // the write's compares have failed in the flat form
	timedOutOnce bool        // the write has gone unanswered for stuckTime
	onDone       func()      // called when the outcome is known, before done is closed
	awaited      atomic.Bool // a caller is waiting for the outcome

	backoff wait.Backoff // paces the retries of a delete that is refused
}

// NewWrite returns a write that carries out a request.
func NewWrite(r Request) *Write {
	w := &Write{Request: r, done: make(chan struct{})}
	if r.Mergeable {
		last := len(r.Then) - 1
		w.Then, w.sharedPut = r.Then[:last:last], &r.Then[last]
	}
	return w
}

// isDelete reports whether the write comes from NewDelete.
func (w *Write) isDelete() bool { return w.short != nil && w.short.Token != 0 }

// expand sets If and Then from w.short, for a write that cannot be sent in the short form.
func (w *Write) expand() {
	if w.short != nil && w.Then == nil {
		w.If, w.Then = conn.BodyOf(w.short)
	}
}

// Done returns a channel that is closed when the outcome is known.
func (w *Write) Done() <-chan struct{} { return w.done }

// urgent reports whether the write has priority in this client when the cluster is overloaded. All writes are
// urgent except those that begin new work: new claims, and the first seal.
func (w *Write) urgent() bool { return !w.Enqueues && w.sealLocation == "" }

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

// size estimates how many bytes the write adds to a transaction.
func (w *Write) size() int {
	if w.short != nil {
		return 3*64 + 2*len(w.short.Claim) + len(w.short.Value)
	}
	size := 64 * (len(w.If) + len(w.Then) + len(w.Else))
	for _, op := range w.Then {
		size += len(op.KeyBytes()) + len(op.ValueBytes())
	}
	return size
}
