package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/fencing/kv/journal"
)

// handle is what all handles have in common: one or several claims that hold, and that end
// together.
type handle struct {
	session *Session
	goal    goal // what the caller wanted
	claims  []ownClaim
	turn    bool            // it has the turn in the session's local queue
	since   time.Time       // when it was granted
	ctx     context.Context // ends with the handle
	cancel  context.CancelCauseFunc

	ending atomic.Bool // an update deletes the claim, or has deleted it, so its absence is not a loss

	mu  sync.Mutex
	err error // why it ended: ErrLost or ErrNotHeld with the reason; nil while it is held
}

// newHandle returns the handle of claims that hold. It fails if the session has ended.
func (s *Session) newHandle(a *acquisition) (*handle, error) {
	h := &handle{session: s, goal: a.goal, claims: a.claims, turn: a.turn, since: time.Now()}
	h.ctx, h.cancel = context.WithCancelCause(h.carry(context.Background()))
	if err := s.keeper.Err(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held == nil { // it ended in the meantime
		return nil, s.keeper.Err()
	}
	s.held[h] = struct{}{}
	s.claims += len(h.claims)
	s.churn++
	if s.claims > s.peak {
		s.peak, s.churn = s.claims, 0
	}
	s.client.held.Add(int64(len(h.claims)))
	return h, nil
}

// sharedKey is the context key for the token of a shared lock. The token is not passed as
// a sequencer, because services would mistake it for that of an exclusive holder.
type sharedKey struct{ lock string }

// carry returns a child of ctx that carries the tokens of the claims.
func (h *handle) carry(ctx context.Context) context.Context {
	for _, c := range h.claims {
		switch c.Kind {
		case claims.Exclusive:
			ctx = fencing.NewContext(ctx, fencing.Sequencer{Lock: c.Lock, Token: c.token})
		case claims.Shared:
			ctx = context.WithValue(ctx, sharedKey{c.Lock}, c.token)
		}
	}
	return ctx
}

// carried returns the token of the lock in ctx, exclusive or shared, or 0 if ctx does not
// carry the lock.
func carried(ctx context.Context, lock string) fencing.Token {
	exclusive, _ := fencing.FromContext(ctx, lock)
	shared, _ := ctx.Value(sharedKey{lock}).(fencing.Token)
	return cmp.Or(exclusive.Token, shared)
}

// grant describes the i-th claim to the store.
func (h *handle) grant(i int) kv.Grant {
	c := h.claims[i]
	grant := kv.Grant{Sequencer: fencing.Sequencer{Lock: c.Lock, Token: c.token}, Claim: c.key, Held: h.Err}
	if c.Kind == claims.Exclusive { // others can only read
		grant.Journal = h.session.journal
	}
	return grant
}

// Context returns a context that ends with the lock and has the lock's Err as its cause.
// It carries the lock's sequencer, if there is one; see fencing.FromContext.
func (h *handle) Context() context.Context { return h.ctx }

// Done returns a channel that is closed when the lock has ended, whether it was lost or
// released.
func (h *handle) Done() <-chan struct{} { return h.ctx.Done() }

// Err returns nil while the lock is held. After that, it returns ErrLost, or ErrNotHeld
// if the lock was released, with the reason. It reads the clock, so it is right as soon
// as a paused process continues. But the process can also pause right after calling Err,
// so only a fence protects a write.
func (h *handle) Err() error {
	h.mu.Lock()
	err := h.err
	h.mu.Unlock()
	if err != nil {
		return err
	}
	return lockError(h.session.Err())
}

// Deadline returns the time until which the lock can be trusted if no further renewal
// succeeds. Each renewal extends it.
func (h *handle) Deadline() time.Time { return time.Now().Add(h.session.keeper.Left()) }

// Bind returns a child of ctx that carries the lock's sequencer, if there is one. When
// the lock ends, the child is cancelled with the lock's Err as its cause. Call cancel
// when the work is done.
func (h *handle) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	return h.bind(h.carry(ctx))
}

func (h *handle) bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	bound, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(h.ctx, func() { end(context.Cause(h.ctx)) })
	return bound, func() {
		stop()
		end(nil)
	}
}

// unlock releases the lock, and waits until the cluster has answered.
func (h *handle) unlock(doing string) error {
	held := time.Since(h.since)
	ends, err := h.deleteClaims(true)
	if err == nil {
		err = h.answered(ends)
		h.observeEnd(held)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}

// Release releases the lock without waiting for the cluster. The lock is free some
// milliseconds later, whether or not the client writes anything else. Close waits for
// this. If the program ends without Close, the lock may stay taken for its TTL. Other
// clients may still see the lock as taken when Release returns, so use Unlock before you
// tell anyone that it is free.
func (h *handle) Release() {
	if _, err := h.deleteClaims(false); err == nil {
		h.observeEnd(time.Since(h.since))
	}
}

// deleteClaims ends the handle, and passes the deletion of its claims to the session's
// journal or to the next goroutine in line.
func (h *handle) deleteClaims(now bool) (ends []*journal.Write, err error) {
	s := h.session
	if _, done, err := s.use(context.Background()); err == nil {
		defer done() // not earlier: a retired session could close before the journal has the deletion
	} else {
		h.lose(lockError(err))
	}
	if already := h.end(fmt.Errorf("%w: %s was released", ErrNotHeld, h.goal.what())); already != nil {
		return nil, already
	}
	ends = s.deletions(h.claims)
	if h.turn {
		s.pass(h.claims[0].Lock, &leftover{claim: h.claims[0], end: ends[0], held: true, labels: h.goal.labels}, now)
	} else {
		for _, end := range ends {
			s.journal.Submit(end, now)
		}
	}
	return ends, nil
}

// answered waits until the cluster has deleted the claims. It returns an error if one of
// them was already gone.
func (h *handle) answered(ends []*journal.Write) error {
	late := time.After(h.session.client.config.DialTimeout)
	for i, end := range ends {
		select {
		case <-end.Done():
		case <-late:
			return fmt.Errorf("%w: no answer from %v; the session will keep trying", ErrUncertain, h.session.etcd.Endpoints())
		}
		switch lost := h.session.Err(); {
		case lost != nil && !errors.Is(lost, ErrClosed):
			return h.wasLost(lost)
		case end.Err != nil: // also if the session was closed: its lease may not have ended yet
			return fmt.Errorf("%w: %w", ErrUncertain, end.Err)
		case lost == nil && !end.Applied:
			return h.wasLost(fmt.Errorf("%w: the claim of token %v was gone already: it was broken, or the session's lease ended", ErrLost, h.claims[i].token))
		}
	}
	return nil
}

// wasLost corrects the reason why the handle ended: it was lost, not released.
func (h *handle) wasLost(cause error) error {
	h.mu.Lock()
	h.err = cause
	h.mu.Unlock()
	h.session.keeper.RenewNow() // to find out whether the whole lease is gone
	return cause
}

// lose ends a handle that was not released, and passes the turn to the next goroutine of
// this process. If only some of its claims are gone, lose removes the others.
func (h *handle) lose(cause error) {
	if h.end(cause) != nil {
		return
	}
	s := h.session
	h.observeEnd(time.Since(h.since))
	if h.turn {
		s.pass(h.claims[0].Lock, nil, false)
	}
	for _, end := range s.deletions(h.claims) {
		s.journal.Submit(end, false)
	}
}

// observeEnd reports to the observer how long the handle lasted and why it ended.
func (h *handle) observeEnd(held time.Duration) {
	h.session.client.config.Observer.Ended(h.goal.caller, h.goal.names, held, h.Err())
}

// end ends the handle with this cause, and returns nil. If the handle had already
// ended, end returns the reason.
func (h *handle) end(cause error) error {
	h.mu.Lock()
	if h.err != nil {
		defer h.mu.Unlock()
		return h.err
	}
	h.err = cause
	h.mu.Unlock()
	h.cancel(cause)
	s := h.session
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.held, h)
	s.claims -= len(h.claims)
	s.client.held.Add(-int64(len(h.claims)))
	s.closeIfDone()
	return nil
}
