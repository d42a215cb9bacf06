package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client/internal/journal"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
	"github.com/fencelock/fencelock/internal/queue"
)

// handle is what all kinds of locks have in common: a ticket whose claims hold, and end together.
//
// A handle ends in two steps, whatever ends it:
//
//  1. end sets its error and cancels its context. So the holder stops trusting the lock before the
//     cluster can grant it to another. Only the first caller of end goes on.
//  2. That caller releases the ticket, which submits the deletions of the claims.
//
// Unlock and Release take these steps for the holder, and lose takes them for the session. Unlock then
// waits for the deletions. If it finds that a claim was already gone, wasLost corrects the error.
type handle struct {
	session *Session
	ticket  *sessionTicket
	caller  context.Context // has the values of the caller's context, for the observer
	since   time.Time       // when it was granted
	ctx     context.Context // ends with the handle
	cancel  context.CancelCauseFunc

	monitored []int64 // its claims in the client's Monitor; under session.mu

	mu  sync.Mutex
	err error // why it ended: ErrLost or ErrNotHeld with the reason; nil while it is held
}

// newHandle returns the handle of claims that hold. It fails if the session has ended.
func (s *Session) newHandle(caller context.Context, t *sessionTicket) (*handle, error) {
	h := &handle{session: s, ticket: t, caller: context.WithoutCancel(caller), since: time.Now()}
	h.ctx, h.cancel = context.WithCancelCause(h.withTokens(context.Background()))
	if err := s.addHandle(h); err != nil {
		return nil, err
	}
	return h, nil
}

// sharedKey is the context key for the token of a shared lock. The token is not passed as
// a sequencer, because services would mistake it for that of an exclusive holder.
type sharedKey struct{ lock string }

// withTokens returns a child of ctx that carries the tokens of the claims.
func (h *handle) withTokens(ctx context.Context) context.Context {
	for _, e := range h.ticket.entries {
		switch e.Mode {
		case keys.Exclusive:
			ctx = fencing.NewContext(ctx, sequencerOf(e))
		case keys.Shared:
			ctx = context.WithValue(ctx, sharedKey{e.Lock}, e.Token)
		}
	}
	return ctx
}

// tokenFrom returns the token of the lock in ctx, exclusive or shared, or 0 if ctx does not
// carry the lock.
func tokenFrom(ctx context.Context, lock string) fencing.Token {
	exclusive, _ := fencing.FromContext(ctx, lock)
	shared, _ := ctx.Value(sharedKey{lock}).(fencing.Token)
	return cmp.Or(exclusive.Token, shared)
}

func sequencerOf(e queue.Entry) fencing.Sequencer {
	return fencing.Sequencer{Lock: e.Lock, Token: e.Token}
}

// grant describes one of the claims to the store.
func (h *handle) grant(e queue.Entry) kv.Grant {
	return kv.Grant{Sequencer: sequencerOf(e), Claim: e.Key, Held: h.Err}
}

// records returns the records behind one of the exclusive claims.
func (h *handle) records(e queue.Entry) *kv.KV {
	s := h.session
	return kv.NewOwned(s.client.core.Store, h.grant(e), committer(func(ctx context.Context, req kv.Request) (kv.Response, error) {
		ctx, cancel := s.conn.WithTimeout(ctx)
		defer cancel()
		return s.commit(ctx, req, nil)
	}))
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

// TTL returns how long the lock stays taken after its holder has died, as granted by the cluster.
func (h *handle) TTL() time.Duration { return h.session.TTL() }

// Bind returns a child of ctx that carries the lock's sequencer, if there is one. When
// the lock ends, the child is cancelled with the lock's Err as its cause. Call cancel
// when the work is done.
func (h *handle) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	return h.bind(h.withTokens(ctx))
}

func (h *handle) bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	bound, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(h.ctx, func() { end(context.Cause(h.ctx)) })
	return bound, func() {
		stop()
		end(nil)
	}
}

// Unlock releases the lock, and waits until the cluster has answered. If you need not know when
// the lock is free, Release is faster.
//
// It returns ErrLost if the lock had already been lost, and ErrNotHeld if it had already been
// released. If ctx ends or the request timeout passes first, it returns ErrUncertain. The lock is
// released all the same: the session keeps trying until the claim is gone. A ctx from Bind ends with
// the lock, so with that one, only the request timeout applies.
func (h *handle) Unlock(ctx context.Context) error {
	held := time.Since(h.since)
	deletions, err := h.deleteClaims(true)
	if err == nil {
		err = h.awaitDeletions(ctx, deletions)
		h.observeEnd(held)
	} else if errors.Is(err, errClaimGone) { // the holder was stopped before the break's record could be read
		err = h.wasLost(h.claimGone(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return fmt.Errorf("release %v: %w", h.ticket.request, err)
	}
	return nil
}

// Release releases the lock without waiting for the cluster. The lock is free some
// milliseconds later, whether or not the client writes anything else. Close waits for
// this. If the program ends without Close, the lock may stay taken for its TTL. Other
// clients may still see the lock as taken when Release returns, so use Unlock before you
// tell anyone that it is free.
func (h *handle) Release() { h.release(false) }

func (h *handle) release(now bool) {
	if _, err := h.deleteClaims(now); err == nil {
		h.observeEnd(time.Since(h.since))
	}
}

// deleteClaims ends the handle and releases its ticket. If it has already ended, it returns why.
func (h *handle) deleteClaims(now bool) ([]*journal.Write, error) {
	_, done, err := h.session.use(context.Background())
	if err != nil {
		h.lose(lockError(err))
		return nil, h.Err()
	}
	defer done() // not earlier: a retired session could close before the journal has the deletions
	if !h.end(fmt.Errorf("%w: %v was released", ErrNotHeld, h.ticket.request)) {
		return nil, h.Err()
	}
	return h.ticket.release(now), nil
}

// awaitDeletions waits until the cluster has deleted the claims. It returns an error if one of
// them was already gone.
func (h *handle) awaitDeletions(ctx context.Context, deletions []*journal.Write) error {
	s := h.session
	ctx, cancel := s.conn.WithTimeout(ctx)
	defer cancel()
	for _, deletion := range deletions {
		select {
		case <-deletion.Done():
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.Cause(h.ctx)) { // ctx is bound to the lock, so Unlock itself has ended it
				return h.awaitDeletions(context.WithoutCancel(ctx), deletions)
			}
			return fmt.Errorf("%w; the session will keep trying", s.conn.WriteError(ctx, "delete its claim", ctx.Err()))
		}
		switch lost := s.Err(); {
		case lost != nil && !errors.Is(lost, ErrClosed):
			return h.wasLost(lost)
		case deletion.Err != nil: // also if the session was closed: its lease may not have ended yet
			return fmt.Errorf("%w: %w", ErrUncertain, deletion.Err)
		case !deletion.Applied:
			return h.wasLost(h.claimGone(context.WithoutCancel(ctx)))
		}
	}
	return nil
}

// stopTimeout is how long a holder whose claim is gone goes on while the reason is looked for. Together with the
// Monitor's delay, it is less than a second.
const stopTimeout = 400 * time.Millisecond

// errClaimGone is part of the error for a deleted claim of which no break is known.
var errClaimGone = errors.New("is gone: it was broken, or the session's lease ended")

// claimDeleted ends a handle of which somebody else has deleted a claim. A quick renewal first finds
// out whether the whole lease has ended.
func (h *handle) claimDeleted() {
	s := h.session
	s.client.core.Background(func() {
		ctx, cancel := context.WithTimeout(h.ctx, stopTimeout)
		defer cancel()
		if _, err := s.lease.Renew(ctx); errors.Is(err, lease.ErrGone) {
			s.lose(err)
		} else if h.ctx.Err() == nil {
			h.lose(h.claimGone(ctx))
		}
	})
}

// claimGone returns the error for a claim that somebody else has deleted.
func (h *handle) claimGone(ctx context.Context) error {
	if broken := h.session.client.core.FindBreak(ctx, h.ticket.entries...); broken != nil {
		return fmt.Errorf("%w: %w", ErrLost, broken)
	}
	h.session.keeper.RenewNow() // to find out whether the whole lease is gone
	return fmt.Errorf("%w: the claim of token %v %w", ErrLost, h.ticket.token(), errClaimGone)
}

// wasLost corrects the reason why the handle ended: it was lost, not released.
func (h *handle) wasLost(cause error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.err = cause
	return cause
}

// lose ends a handle that was not released. If only some of its claims are gone, that deletes the others.
func (h *handle) lose(cause error) {
	if h.end(cause) {
		h.observeEnd(time.Since(h.since))
		h.ticket.release(false)
	}
}

// end ends the handle with a cause. It returns false if the handle has already ended. Otherwise, the
// caller must release the ticket.
func (h *handle) end(cause error) bool {
	h.mu.Lock()
	first := h.err == nil
	if first {
		h.err = cause
	}
	h.mu.Unlock()
	if first {
		h.cancel(cause)
		h.session.removeHandle(h)
	}
	return first
}

// observeEnd reports to the observer how long the handle lasted and why it ended.
func (h *handle) observeEnd(held time.Duration) {
	h.session.client.config.Observer.Ended(h.caller, h.ticket.request.names, held, h.Err())
}
