// Package journal commits the writes of one session, each at most once, and finds out
// whether it was applied.
//
// A request that gets no answer may have been applied, may still be on its way, or may be
// repeated by a proxy minutes later. So every transaction of a session names the one
// before it, by means of the seal, a key attached to the session's lease. With m as the
// seal's mod revision:
//
//	If    ModRevision(seal) = m
//	Then  Put seal = a new random name
//	      for each write i:  If …  Then …  Else …, Put seal/i
//	Else  Get seal and seal/*
//
// At most one transaction sent with a given m is applied, and only once, because it
// changes m. If an answer is late, the journal can therefore send the transaction again,
// even to another member. If the compare fails, the name in the seal shows which
// transaction was applied, and the marks seal/i show which of its writes took their Else
// branch. There are three outcomes:
//
//	the seal has a name sent with m   that transaction was applied, at the seal's revision
//	the seal has another name         the session is over: another process writes under it,
//	                                  for example on a copy of this machine
//	there is no seal                  its lease has ended, and the session is over, or
//	                                  somebody has deleted the seal, and the journal creates
//	                                  a new one. The seal's history shows what was applied
//	                                  before that
//
// # Refusals
//
// etcd refuses a whole transaction because of a single write, for example if the user
// lacks a right or a value is too large. The journal then sends each half of the
// transaction separately, and so on, until the write that is refused is on its own. It
// reports the refusal only after the seal has changed, because until then a late copy of
// the write could still be applied.
//
// A full store refuses puts, including that of the seal, but not deletes. In this case,
// the journal deletes the seal, and the next transaction creates a new one. Writes that
// only delete what they compare, such as the end of a claim, are then sent without a seal.
// They need none, because they can be applied only once.
//
// # Goroutines
//
// While there is something to write, one goroutine sends one transaction at a time.
// Writes that arrive in the meantime go with the next transaction, unless they concern
// the same lock: etcd evaluates the compares of all writes before it applies the first
// one.
package journal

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
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

var (
	// ErrNotSent means that the caller gave up before the write was sent. It is not
	// applied.
	ErrNotSent = errors.New("not sent in time")

	// ErrUnanswered means that the caller gave up while the write was under way. The
	// journal continues until the outcome is known.
	ErrUnanswered = errors.New("no answer yet")

	// ErrUnknown means that the session ended while the write was under way, and that the
	// history which would show whether it was applied cannot be read.
	ErrUnknown = errors.New("whether it was applied is not known")

	// ErrOver means that the session ended before the write was applied.
	ErrOver = errors.New("the session is over")

	// ErrLeaseGone means that the session is over because its lease has ended.
	ErrLeaseGone = errors.New("the cluster does not know the lease any more: it expired or was revoked")

	// ErrSealLost means that the session is over because its seal is gone, and the history
	// that would show which of its writes were applied cannot be read.
	ErrSealLost = errors.New("the session's seal (a key below @seal/) was deleted, and its history is compacted or cannot be read")

	// ErrCopied means that the session is over because another process has written under
	// it.
	ErrCopied = errors.New("another process writes under this session: was this machine copied, or restored from an image?")
)

// linger is how long a write that no caller waits for can wait for others to join it.
const linger = 200 * time.Microsecond

// Journal commits the writes of one session. It is safe for concurrent use.
type Journal struct {
	etcd    *clientv3.Client
	members *outcome.Members
	space   keys.Space
	lease   clientv3.LeaseID
	ctx     context.Context // ends with the session
	over    func(error)     // called once, with the reason why the session is over

	at atomic.Pointer[string] // the lock or semaphore where the seal is; nil before the first seal

	// The following fields belong to the writer.
	seal string             // the seal's key
	n    int                // the seal's number
	m    int64              // the seal's mod revision; 0: there is no seal
	sent map[string][]group // what was sent with m, by name

	mu       sync.Mutex
	expected group    // see Expect
	waiting  []*Write // not sent yet, in order
	flying   []group  // the batch that is under way
	writing  bool     // the writer is running
	idle     *sync.Cond
}

// New returns the journal of a session. Begin must be called before the first write. The
// journal calls over when it finds that the session is over. ctx must end with the
// session, whoever ends it.
func New(ctx context.Context, etcd *clientv3.Client, members *outcome.Members, space keys.Space, lease clientv3.LeaseID, over func(error)) *Journal {
	j := &Journal{etcd: etcd, members: members, space: space, lease: lease, ctx: ctx, over: over, sent: map[string][]group{}}
	j.idle = sync.NewCond(&j.mu)
	return j
}

// Begin puts the seal at a lock or semaphore, see [keys.SealAt], and returns where the
// seal is. If it was put before, this may be somewhere else. If the user has no right to
// write there, Begin can be called again with another lock.
func (j *Journal) Begin(ctx context.Context, at string) (string, error) {
	if j.at.Load() == nil {
		if err := j.Do(ctx, &Write{sealAt: at}); err != nil {
			return "", err
		}
	}
	return *j.at.Load(), nil
}

// Do commits a write. An error means that the write was not applied, or that this is not
// known; see the errors of this package. It is not an error if the write's compares do
// not hold; see [Write.Applied]. If ctx ends first, Do returns ErrNotSent, which is
// certain, or ErrUnanswered. In that case, the write is under way until [Write.Done] is
// closed.
func (j *Journal) Do(ctx context.Context, w *Write) error {
	j.add(w, 0)
	select {
	case <-w.done:
		return w.Err
	case <-ctx.Done():
	}
	if j.Withdraw(w) {
		w.fail(ErrNotSent)
		return w.Err
	}
	j.mu.Lock()
	w.unawaited = true
	j.mu.Unlock()
	select {
	case <-w.done:
		return w.Err
	default:
		return ErrUnanswered
	}
}

// Explain returns the error for a write that failed or whose outcome is unknown.
// doing describes the write, and ctx is the caller's.
func (j *Journal) Explain(ctx context.Context, doing string, err error) error {
	switch {
	case errors.Is(err, ErrNotSent):
		return outcome.ReadError(ctx, doing, ctx.Err(), j.etcd.Endpoints())
	case errors.Is(err, ErrUnanswered):
		return outcome.WriteError(ctx, doing, ctx.Err(), j.etcd.Endpoints())
	case errors.Is(err, ErrUnknown):
		return fmt.Errorf("%s: %w: %w", doing, fencing.ErrUncertain, err)
	}
	return outcome.Refused(doing, err)
}

// Submit hands over a write without waiting for it. If now is set, it is sent at once,
// and otherwise after a moment or together with the next write.
func (j *Journal) Submit(w *Write, now bool) {
	w.unawaited = true
	pause := linger
	if now {
		pause = 0
	}
	j.add(w, pause)
}

// Withdraw takes back a write that has not been sent, and reports whether it did. The
// write can then be handed over again.
func (j *Journal) Withdraw(w *Write) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	i := slices.Index(j.waiting, w)
	if i >= 0 {
		j.waiting = slices.Delete(j.waiting, i, i+1)
		w.unawaited = false
		j.idle.Broadcast()
	}
	return i >= 0
}

// Expect announces a write that depends on the outcome of an earlier one. Settle waits for
// it until the caller closes done.
func (j *Journal) Expect(done chan struct{}, locks ...string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.expected = append(j.expected.open(), &Write{Locks: locks, unawaited: true, done: done})
}

// Settle waits for all writes on a lock that no caller is waiting for, so that later
// reads show them. It does not wait for writes that are handed over later. If ctx ends
// first, Settle returns its error.
func (j *Journal) Settle(ctx context.Context, lock string) error {
	for _, w := range j.unsettled(lock) {
		select {
		case <-w.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (j *Journal) unsettled(lock string) (all group) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, list := range append([]group{j.waiting, j.expected}, j.flying...) {
		for _, w := range list {
			if w.unawaited && !w.finished() && slices.Contains(w.Locks, lock) {
				all = append(all, w)
			}
		}
	}
	return all
}

// Flush waits until all writes that were handed over are decided.
func (j *Journal) Flush() {
	j.mu.Lock()
	defer j.mu.Unlock()
	for j.writing || len(j.waiting) > 0 {
		j.idle.Wait()
	}
}

// add puts a write in line. If the writer is idle, add starts it after a pause.
func (j *Journal) add(w *Write, pause time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if w.done == nil {
		w.done = make(chan struct{})
	}
	j.waiting = append(j.waiting, w)
	switch {
	case j.writing:
	case pause == 0:
		j.writing = true
		go j.run()
	default:
		time.AfterFunc(pause, j.wake)
	}
}

// wake starts the writer if there are still writes in line after the pause.
func (j *Journal) wake() {
	j.mu.Lock()
	run := !j.writing && len(j.waiting) > 0
	j.writing = j.writing || run
	j.mu.Unlock()
	if run {
		j.run()
	}
}

// run writes until there are no more writes in line.
func (j *Journal) run() {
	for batch := j.next(); batch != nil; batch = j.next() {
		j.write(batch)
	}
}
