// Package sessiontxn commits the writes of one session, each at most once, and finds out whether each was applied.
//
// A request that gets no answer may have been applied, may still be on its way, or may be repeated by a proxy minutes
// later. If the put of a claim arrived again after its release, it would block the lock for as long as the session
// lived. So every transaction of a session compares and rewrites the seal, a key attached to the session's lease. The
// seal's mod revision, m, works like the sequence number of a client session in Raft, or of Kafka's idempotent
// producer:
//
//	If    ModRevision(seal) = m
//	Then  Put seal = a new, random transaction ID
//	      for each write i:  If …  Then …  Else …, Put seal/i
//	Else  Get seal and seal/*
//
// At most one transaction sent with a given m is applied, and only once, because it changes m. If an answer is late,
// the committer can therefore send the transaction again, even to another member. If the compare fails, the ID in the
// seal shows which transaction was applied, and the keys seal/i, called marks, show which of its writes took their Else
// branch. There are four outcomes:
//
//	the seal has an ID sent with m   That transaction was applied, at the seal's revision.
//	the seal has another ID          Another process is using the session, for example on a clone
//	                                 of this machine. The session ends.
//	no seal, and no lease            The lease has expired or was revoked. The session ends.
//	no seal, but the lease exists    Somebody has deleted the seal. The committer creates a new one.
//
// If the seal is gone, its history shows what was applied before that.
//
// # A lone write
//
// Most transactions contain a single write whose compares hold. Such a write is first sent in a flat form, which has no
// nested transaction:
//
//	If    ModRevision(seal) = m, and the write's compares
//	Then  Put seal = a new transaction ID, and the write's Then
//	Else  Get seal and seal/*
//
// If the write's own compares fail, this form leaves the seal unchanged. A late duplicate could then find that they
// hold, and be applied after the caller has been told otherwise. So the write is sent again with the same m, in the
// nested form above, which changes the seal either way.
//
// A flat transaction that puts an exclusive claim or deletes a claim always has the same shape. On the stream to a
// member, only its keys and values are sent; see [txnstream.ShortTxn].
//
// # Refusals
//
// etcd refuses a whole transaction because of a single write, for example if the user
// lacks a right or a value is too large. The committer then sends each half of the
// transaction separately, and so on, until the write that is refused is on its own. It
// reports the refusal only after the seal has changed, because until then a late duplicate of
// the write could still be applied.
//
// A store that has reached its quota refuses puts, including that of the seal, but not deletes. In this case, the
// committer deletes the seal, and the next transaction creates a new one. While the store stays full, claims are
// deleted without a seal. They need none: the delete compares the claim's create revision, so a duplicate cannot remove
// a later claim under the same key.
//
// An overloaded member refuses transactions that only put claims. The committer backs off and resends them. It abandons
// them as soon as a holder's write or a release is queued, so that those never wait behind them. If the transaction was
// sent more than once, another attempt may have put a claim, which would block its queue during the backoff. In that
// case the committer changes the seal at once to find out.
//
// # Goroutines
//
// While there is something to write, one goroutine, the writer, sends one transaction at a time. It may have to wait
// first, because the connection limits how many sessions write at once; see [conn.Conn.AcquireWrite]. Writes that
// arrive in the meantime join the next transaction, in order. etcd evaluates the compares of all writes before it
// applies the first, so a write is deferred to a later transaction if an earlier write on its lock could change the
// result of its compares. Among deferred writes, releases and the writes of holders go ahead of all new claims but the oldest.
package sessiontxn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

var (
	// ErrNotSent means that the caller gave up before the write was sent. It is not
	// applied.
	ErrNotSent = errors.New("not sent in time")

	// ErrUnanswered means that the caller gave up while the write was under way. The
	// committer continues until the outcome is known.
	ErrUnanswered = errors.New("no answer yet")

	// ErrUnknown means that the session ended while the write was under way, and that the
	// history which would show whether it was applied cannot be read.
	ErrUnknown = errors.New("the session has ended, and the write may have been applied")

	// ErrSessionEnded means that the session ended before the write was applied.
	ErrSessionEnded = errors.New("the session is over")

	// ErrSealLost means that the session is over because its seal is gone, and the history
	// that would show which of its writes were applied cannot be read.
	ErrSealLost = errors.New("the session's seal (a key below @seal/) was deleted, and its history is compacted or cannot be read")

	// ErrSessionCloned means that the session is over because another process has used it for a
	// write.
	ErrSessionCloned = errors.New("another process writes under this session: was this machine copied, or restored from an image?")
)

// lingerTime is how long a write submitted with Linger waits for other writes to join it.
const lingerTime = 200 * time.Microsecond

// Committer commits the writes of one session. It is safe for concurrent use.
type Committer struct {
	conn  *conn.Conn
	space keys.Space
	lease clientv3.LeaseID
	ctx   context.Context // ends when the session is lost, or has been closed
	onEnd func(error)     // called once, with the reason why the session is over

	sealLocation atomic.Pointer[string] // the lock or semaphore under which the seal is stored; nil before the first seal

	// The following fields belong to the writer, the goroutine that executes run.
	seal         string                   // the seal's key
	sealNumber   int                      // part of the key; incremented when a deleted seal is replaced
	sealRevision int64                    // the seal's mod revision (m in the package comment), or 0 if there is no seal
	sent         map[string][]mergedWrite // the batches sent with sealRevision, by transaction ID
	batch        []mergedWrite            // the batch that is being written, perhaps in parts
	backoff      wait.Backoff             // paces retries while the member is overloaded

	mu        sync.Mutex
	waiting   []*Write // the writes that have not been sent yet, in order
	writing   bool     // the writer is running
	idle      *sync.Cond
	interrupt func() // cancels the context that untilUrgent last returned
}

// New returns the committer of a session. EnsureSeal must be called before the first write. The committer calls onEnd
// when it finds that the session is over. ctx must end as soon as the session is lost. When the session is closed, ctx
// may last until the final releases have been sent.
func New(ctx context.Context, cluster *conn.Conn, space keys.Space, lease clientv3.LeaseID, onEnd func(error)) *Committer {
	c := &Committer{conn: cluster, space: space, lease: lease, ctx: ctx, onEnd: onEnd, sent: map[string][]mergedWrite{}}
	c.interrupt = func() {}
	c.backoff.Min, c.backoff.Max = conn.OverloadBackoff/2, conn.OverloadBackoff
	c.idle = sync.NewCond(&c.mu)
	return c
}

// EnsureSeal returns the location of the session's seal. If there is no seal yet, it first creates one at the given
// location, which costs a commit. Otherwise it ignores that argument.
//
// A user may have rights only on some locks, so the seal is stored beside a lock or semaphore that the session is about
// to take; see [keys.SealLocation]. If the user may not write there, EnsureSeal can be called again with another lock.
func (c *Committer) EnsureSeal(ctx context.Context, location string) (string, error) {
	if c.sealLocation.Load() == nil {
		w := NewWrite(Request{})
		w.sealLocation = location
		if err := c.Do(ctx, w); err != nil {
			return "", err
		}
	}
	return *c.sealLocation.Load(), nil
}

// Do submits a write and waits for it.
func (c *Committer) Do(ctx context.Context, w *Write) error {
	c.Submit(w, SendNow)
	return c.Wait(ctx, w)
}

// Timing says when a write is sent.
type Timing int

const (
	SendNow Timing = iota // at once, because a caller is waiting
	Linger                // together with the next write, or after a moment if there is none
)

// Submit queues a write.
func (c *Committer) Submit(w *Write, when Timing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = append(c.waiting, w)
	if w.urgent() {
		c.interrupt()
	}

	switch {
	case c.writing:
	case when == SendNow:
		c.writing = true
		go c.run()
	default:
		time.AfterFunc(lingerTime, c.wake)
	}
}

// Wait waits for a submitted write. An error means that the write was not applied or that its outcome is
// unknown; see this package's errors. Failed compares are not an error; see [Result.Applied]. If ctx ends
// first, Wait returns ErrNotSent, which is definite, or ErrUnanswered, in which case the write remains in
// flight until [Write.Done] is closed.
func (c *Committer) Wait(ctx context.Context, w *Write) error {
	w.awaited.Store(true)
	defer w.awaited.Store(false)

	select {
	case <-w.done:
		return w.Err
	case <-ctx.Done():
	}

	if c.withdraw(w) {
		w.fail(ErrNotSent)
		return w.Err
	}

	select {
	case <-w.done:
		return w.Err
	default:
		return ErrUnanswered
	}
}

// Explain returns the error for a write that failed or whose outcome is unknown.
// op describes the write, and ctx is the caller's.
func (c *Committer) Explain(ctx context.Context, op string, err error) error {
	switch {
	case errors.Is(err, ErrNotSent):
		return c.conn.NoEffectError(ctx, op, ctx.Err())
	case errors.Is(err, ErrUnanswered):
		return c.conn.WriteError(ctx, op, ctx.Err())
	case errors.Is(err, ErrUnknown):
		return fmt.Errorf("%s: %w: %w", op, fencing.ErrUncertain, err)
	}
	return c.conn.RefusalError(op, err)
}

// withdraw takes back a write that has not been sent, and reports whether it did.
func (c *Committer) withdraw(w *Write) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.waiting, w)
	if i >= 0 {
		c.waiting = slices.Delete(c.waiting, i, i+1)
		c.idle.Broadcast()
	}
	return i >= 0
}

// Flush waits until all submitted writes are decided.
func (c *Committer) Flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.writing || len(c.waiting) > 0 {
		c.idle.Wait()
	}
}

// wake runs the writer if any writes are still queued after they have lingered.
func (c *Committer) wake() {
	c.mu.Lock()
	run := !c.writing && len(c.waiting) > 0
	c.writing = c.writing || run
	c.mu.Unlock()
	if run {
		c.run()
	}
}

// run is the writer. It returns when no more writes are queued.
func (c *Committer) run() {
	for !c.stopIfIdle() {
		release := c.acquireWrite()

		// Sending needs a large stack. It is grown only now that the writer has a slot, because thousands of writers
		// may be waiting for one, and their stacks should stay small.
		txnstream.GrowStack()

		c.batch = c.next()
		c.write(c.batch)
		c.batch = nil
		release()
	}
}

// acquireWrite waits until the connection lets this session write. Any write first takes a slot of the class Sheddable,
// if one is free. Otherwise, new claims wait for such a slot. A release or a holder's write must not be stuck behind
// the new claims of other sessions, so as soon as one is queued, the writer waits for an Urgent slot instead. If the
// session ends first, acquireWrite returns without a slot, and nothing will be sent.
func (c *Committer) acquireWrite() (release func()) {
	if release, ok := c.conn.TryAcquireWrite(conn.Sheddable); ok {
		return release
	}

	if !c.hasUrgent() {
		ctx, cancel := c.untilUrgent()
		defer cancel()
		if release, err := c.conn.AcquireWrite(ctx, conn.Sheddable); err == nil {
			return release
		}
	}

	release, _ = c.conn.AcquireWrite(c.ctx, conn.Urgent)
	return release
}

// untilUrgent returns a context for the writer that ends once an urgent write is queued.
func (c *Committer) untilUrgent() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(c.ctx)
	c.mu.Lock()
	c.interrupt = cancel
	c.mu.Unlock()
	if c.hasUrgent() {
		cancel()
	}
	return ctx, cancel
}

// hasUrgent reports whether an urgent write is waiting, either in the queue or, if the current batch was
// split, in another part of that batch.
func (c *Committer) hasUrgent() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	inLine := func(w *Write) bool { return w.urgent() && !w.finished() }
	hasOne := func(mw mergedWrite) bool { return slices.ContainsFunc(mw, inLine) }
	return slices.ContainsFunc(c.waiting, inLine) || slices.ContainsFunc(c.batch, hasOne)
}

// stopIfIdle reports whether no writes are queued, in which case the writer must stop.
func (c *Committer) stopIfIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) > 0 {
		return false
	}
	c.writing = false
	c.idle.Broadcast()
	return true
}
