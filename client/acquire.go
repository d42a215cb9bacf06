package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// shownNames is how many names an error message lists.
const shownNames = 5

// goal describes the locks to acquire.
type goal struct {
	names  []string // one, or several to be held together
	kind   claims.Kind
	limit  int  // of a semaphore
	try    bool // do not wait
	labels map[string]string
	value  []byte
	caller context.Context // the caller's context without its cancellation, for the observer
}

// what names the goal in error messages.
func (g goal) what() string {
	switch {
	case len(g.names) > shownNames:
		return fmt.Sprintf("locks %q and %d more", g.names[:shownNames], len(g.names)-shownNames)
	case len(g.names) > 1:
		return fmt.Sprintf("locks %q", g.names)
	}
	return g.kind.What(g.names[0])
}

// queuesLocally reports whether the goroutine waits in a local queue of its session;
// see localQueues. A goal with a value does not, because it cannot use another
// goroutine's claim.
func (g goal) queuesLocally() bool {
	return g.kind == claims.Exclusive && !g.try && len(g.names) == 1 && g.value == nil
}

// check returns an error if the goal can be refused without asking the cluster.
func (g goal) check(ctx context.Context) error {
	for _, name := range g.names {
		if err := keys.CheckName(name); err != nil {
			return err
		}
		if ctx.Value(updating{name}) != nil && g.kind != claims.Permit {
			return fmt.Errorf("lock %q: %w: Update is running on this lock: use its Tx instead", name, ErrReentrant)
		}
		if token := carried(ctx, name); token != 0 && g.kind != claims.Permit {
			return fmt.Errorf("lock %q: %w, token %v: pass the handle on, or lock with a context that is not bound to it", name, ErrReentrant, token)
		}
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%s: %w", g.what(), err)
	}
	return nil
}

// acquireFunc is the acquire method of a session, or of a client, which uses its default
// session.
type acquireFunc func(context.Context, goal) (*handle, error)

func (s *Session) acquire(ctx context.Context, g goal) (*handle, error) {
	return s.client.observed(ctx, g, s.pursue)
}

func (c *Client) acquire(ctx context.Context, g goal) (*handle, error) {
	return c.observed(ctx, g, c.inDefaultSession)
}

// observed waits for uncertain updates of the locks, runs an acquisition, and reports the
// result to the observer. It does not report goals that check refuses.
func (c *Client) observed(ctx context.Context, g goal, pursue func(context.Context, goal) (*handle, error)) (*handle, error) {
	if err := g.check(ctx); err != nil {
		return nil, err
	}
	asked := time.Now()
	g.caller = context.WithoutCancel(ctx)
	var held *handle
	err := c.awaitUncertain(ctx, g.names...)
	if err != nil {
		err = fmt.Errorf("%s: %w", g.what(), err)
	} else {
		held, err = pursue(ctx, g)
	}
	c.config.Observer.Acquired(g.caller, g.names, time.Since(asked), err)
	return held, err
}

// errNoClaim means that the session ended before the acquisition had a claim. It has
// neither held nor waited, so it can start over in another session.
var errNoClaim = errors.New("no claim could be put")

// inDefaultSession acquires the goal through the default session. If that session turns out
// to be lost, it tries again with a new one.
func (c *Client) inDefaultSession(ctx context.Context, g goal) (*handle, error) {
	for {
		s, err := c.session(ctx)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", g.what(), err)
		}
		if held, err := s.pursue(ctx, g); !errors.Is(err, errNoClaim) {
			return held, err
		}
	}
}

// abandonTime is how long a call that gets no lock waits until its claim is removed. A
// healthy cluster answers within this time, so nothing is left when the call returns.
// Otherwise the claim is removed in the background.
const abandonTime = 250 * time.Millisecond

// acquisition is one attempt to get a lock.
//
//	enter the local queue ──▶ enqueue ──▶ wait ──▶ a handle
//	                             │         │
//	                             └─────────┴── ctx ended, or session lost: the claims are removed
type acquisition struct {
	session *Session
	goal    goal
	turn    bool           // it has the turn in the local queue, and must pass it on
	left    *leftover      // unused claim inherited from the previous goroutine, or nil
	write   *journal.Write // puts the claims; nil once its outcome is recorded
	claims  []ownClaim     // in their queues, or about to be put there
	at      []position     // their positions, as last known
}

// pursue acquires the goal. If it fails, or if ctx ends, it removes the claims.
func (s *Session) pursue(caller context.Context, g goal) (*handle, error) {
	a := &acquisition{session: s, goal: g}
	ctx, done, err := s.use(caller)
	if err != nil {
		return nil, a.acquireError(caller, err)
	}
	defer done()
	h, err := a.run(ctx)
	if err != nil {
		why := a.acquireError(caller, err) // before abandon changes a
		a.abandon(!errors.Is(err, ErrLost))
		return nil, why
	}
	return h, nil
}

// run takes the steps in the diagram above.
func (a *acquisition) run(ctx context.Context) (_ *handle, err error) {
	if a.goal.queuesLocally() {
		if a.left, err = a.session.enter(ctx, a.goal.names[0]); err != nil {
			return nil, err
		}
		a.turn = true
	}
	if err := a.enqueue(ctx); err != nil {
		return nil, err
	}
	if err := a.wait(ctx); err != nil {
		return nil, err
	}
	return a.session.newHandle(a)
}

// abandon runs leave in the background, and waits up to abandonTime for it.
func (a *acquisition) abandon(waits bool) {
	done := make(chan struct{})
	a.session.journal.Expect(done, a.goal.names...)
	a.session.work.Go(func() {
		defer close(done)
		a.leave(waits)
	})
	select {
	case <-done:
	case <-time.After(abandonTime):
	}
}

// errAgain means that the queue changed first and nothing was written. The caller retries.
var errAgain = errors.New("another claim came first")

// enqueue puts a claim into each queue, all at one revision, unless one came with the turn.
func (a *acquisition) enqueue(ctx context.Context) error {
	if a.left.serves(a.goal) {
		a.left.end.Cancel()
		a.claims, a.at, a.left = []ownClaim{a.left.claim}, make([]position, 1), nil
		return nil
	}
	ctx, cancel := outcome.WithTimeout(ctx, a.session.client.config.DialTimeout)
	defer cancel()
	value, err := a.session.valueOf(ctx, a.goal)
	if err != nil {
		return err
	}
	for {
		freeAt, err := int64(0), error(nil)
		if a.goal.try {
			freeAt, err = a.refuseIfLocked(ctx)
		}
		if err == nil {
			err = a.put(ctx, value, freeAt)
		}
		if !errors.Is(err, errAgain) {
			return err
		}
	}
}

// put puts the claims. If freeAt > 0, the queues were free at that revision, and put puts
// exclusive claims only if no other claim has arrived since.
func (a *acquisition) put(ctx context.Context, value keys.ClaimValue, freeAt int64) error {
	s := a.session
	for _, name := range a.goal.names {
		a.claims = append(a.claims, s.newClaim(name, a.goal))
	}
	if a.left != nil && a.left.held {
		value.Released = int64(a.left.claim.token)
	}
	a.write = s.enqueuing(a.claims, value.Encode(), freeAt)
	if a.left != nil { // the deletion of the session's last claim goes with the new one
		a.write = a.write.After(a.left.end)
	}
	if err := s.journal.Do(ctx, a.write); errors.Is(err, journal.ErrUnanswered) {
		return err // leave waits for the outcome
	}
	w := a.write
	a.recordPut()
	switch {
	case w.Err != nil || w.Applied:
		return w.Err
	case a.goal.kind == claims.Permit:
		if err := a.agreeOnLimit(ctx); err != nil {
			return err
		}
	}
	return errAgain
}

// recordPut records the outcome of the write that puts the claims.
func (a *acquisition) recordPut() {
	s, w := a.session, a.write
	a.write = nil
	previous := a.left
	if previous != nil && !errors.Is(w.Err, journal.ErrNotSent) {
		if a.left = nil; w.Applied {
			previous.end.AppliedBy(w)
		} else {
			s.journal.Submit(previous.end, true) // on its own: it may be why the write was not applied
		}
	}
	if w.Applied {
		a.at = arrived(a.claims, w)
		return
	}
	// If the write compared nothing but the absence of its keys, one of them exists. Their
	// slots stay taken, so that the next attempt chooses other keys.
	keyExists := w.Err == nil && previous == nil && !a.goal.try && a.goal.kind != claims.Permit
	if !keyExists {
		for _, c := range a.claims {
			s.slots.Free(c.Prefix, c.n)
		}
	}
	a.claims = nil
}

// enqueuing returns the write that puts claims and reads which claims are ahead of them.
func (s *Session) enqueuing(mine []ownClaim, value string, freeAt int64) *journal.Write {
	w := &journal.Write{}
	for _, c := range mine {
		w.Locks = append(w.Locks, c.Lock)
		if freeAt > 0 && c.Kind == claims.Exclusive { // the queue is still empty, so the claim's key is absent, too
			w.If = append(w.If, clientv3.Compare(clientv3.ModRevision(c.Prefix), "<", freeAt+1).WithPrefix())
		} else {
			w.If = append(w.If, c.absent())
		}
		if c.Kind == claims.Permit {
			w.If = append(w.If, clientv3.Compare(clientv3.Value(s.space.Limit(c.Lock)), "=", strconv.Itoa(c.Limit)))
		}
		ops := []clientv3.Op{clientv3.OpPut(c.key, value, clientv3.WithLease(s.lease)), c.Arrival()}
		if len(mine) > 1 { // a flat transaction could exceed etcd's limit of 128 operations
			ops = []clientv3.Op{clientv3.OpTxn(nil, ops, nil)}
		}
		w.Then = append(w.Then, ops...)
	}
	return w
}

// arrived sets the tokens of claims that were put, and returns their positions. If the
// answer was lost, the positions are unknown and the queue has to be read.
func arrived(mine []ownClaim, w *journal.Write) []position {
	at := make([]position, len(mine))
	for i, c := range mine {
		mine[i].token = fencing.Token(w.Revision)
		if w.Found == nil {
			continue
		}
		found := w.Found
		if len(mine) > 1 {
			found = found[i].GetResponseTxn().Responses
		}
		at[i] = position{known: true, ahead: c.Awaits(rangeOf(found[1])[1:]), revision: w.Revision}
	}
	return at
}

// refuseIfLocked reads the queues before anything is written, so that a failed attempt
// does not cost every member a transaction. It returns a revision at which the claims
// would have held at once.
func (a *acquisition) refuseIfLocked(ctx context.Context) (freeAt int64, err error) {
	c := a.session.client
	if a.goal.kind == claims.Permit {
		if err := a.agreeOnLimit(ctx); err != nil {
			return 0, err
		}
	}
	var queues []claims.Queue
	var reads []clientv3.Op
	for _, name := range a.goal.names {
		q := c.queueFor(name, a.goal)
		if err := c.settle(ctx, name); err != nil { // locks that this client has released must not look taken
			return 0, err
		}
		queues, reads = append(queues, q), append(reads, q.Oldest())
	}
	resp, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).Then(reads...).Commit()
	})
	if err != nil {
		return 0, err
	}
	for i, q := range queues {
		if holder := q.Awaits(kvs(resp, i)); holder != nil {
			return 0, &LockedError{Holder: *holder, what: q.Kind.What(q.Lock)}
		}
	}
	return resp.Header.Revision, nil
}

// leave removes the claims, if there are any, and passes on the turn. If waits is set, the
// next goroutine can take over the claim and keep waiting.
func (a *acquisition) leave(waits bool) {
	s := a.session
	if a.write != nil { // the caller left before the write was answered
		<-a.write.Done()
		a.recordPut()
	}
	ends := s.deletions(a.claims)
	switch {
	case !a.turn:
		for _, end := range ends {
			s.journal.Submit(end, true)
		}
	case len(a.claims) > 0:
		s.pass(a.goal.names[0], &leftover{claim: a.claims[0], end: ends[0], waits: waits, labels: a.goal.labels}, true)
	default:
		s.pass(a.goal.names[0], a.left, true)
	}
	for _, end := range ends {
		<-end.Done()
	}
}

// acquireError returns the error for a caller that gets no lock.
func (a *acquisition) acquireError(caller context.Context, err error) error {
	lost, what := a.session.Err(), a.goal.what()
	switch {
	case errors.Is(err, ErrLocked):
		return err
	case lost != nil && (a.write != nil || len(a.claims) == 0) && a.session.client.ctx.Err() == nil:
		return fmt.Errorf("%s: %w: %w", what, errNoClaim, lost)
	case lost != nil:
		return fmt.Errorf("%s: %w", what, lost)
	case errors.Is(caller.Err(), context.DeadlineExceeded):
		return a.timeoutError(caller.Err())
	case caller.Err() != nil:
		return fmt.Errorf("%s: %w", what, caller.Err())
	case errors.Is(err, journal.ErrNotSent), errors.Is(err, journal.ErrUnanswered), outcome.Transient(err):
		return fmt.Errorf("%s: %w", what, a.session.client.unavailable())
	}
	return outcome.Refused(what, err)
}

// timeoutError returns the error for a caller that ran out of time. It names the holder, if a
// quick read of the queue finds one.
func (a *acquisition) timeoutError(why error) error {
	ctx, cancel := context.WithTimeout(a.session.ctx, abandonTime)
	defer cancel()
	locked := &LockedError{what: a.goal.what()}
	for _, name := range a.goal.names {
		holder, err := a.session.client.oldestClaim(ctx, name, a.goal.kind)
		if err != nil {
			return fmt.Errorf("%s: %w: %w", a.goal.what(), a.session.client.unavailable(), why)
		}
		if holder != nil && !slices.ContainsFunc(a.claims, func(c ownClaim) bool { return c.token == holder.Token }) {
			locked = &LockedError{Holder: *holder, what: a.goal.kind.What(name)}
			break
		}
	}
	return fmt.Errorf("%w; gave up waiting: %w", locked, why)
}
