package client

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Lock is a lock that is held: an exclusive or a shared one, several exclusive ones together, or a
// permit of a semaphore. Once it has ended, it stays ended: locking again returns a new Lock with
// a new token. It is safe for concurrent use.
type Lock struct {
	session *Session
	ticket  *ticket
	stores  []*kvstore.KV   // the records behind each of the ticket's entries
	caller  context.Context // has the values of the caller's context, for the observer
	since   time.Time       // when it was acquired
	ctx     context.Context // ends with the lock
	cancel  context.CancelCauseFunc

	watchdog *watchdog // nil without limits
	watched  []int64   // its claims in the client's ClaimWatcher; under session.mu

	mu  sync.Mutex
	err error // why it ended: ErrLost or ErrNotHeld with the reason; nil while it is held
}

// newLock returns the Lock of a ticket whose claims hold.
func newLock(caller context.Context, t *ticket) *Lock {
	l := &Lock{session: t.session, ticket: t, caller: context.WithoutCancel(caller), since: time.Now()}
	l.ctx, l.cancel = context.WithCancelCause(l.withTokens(context.Background()))
	l.watchdog = newWatchdog(t.request.limits, t.session.client.core.Clock)
	for _, e := range t.entries {
		l.stores = append(l.stores, l.newStore(e))
	}
	return l
}

// Name returns the name of the lock or semaphore. Of several locks, it returns the first in sorted order.
func (l *Lock) Name() string { return l.ticket.entries[0].Lock }

// Names returns the names of all the locks that are held together, sorted.
func (l *Lock) Names() []string { return slices.Clone(l.ticket.request.names) }

// Token returns the fencing token. Locks that were taken together have the same one. A shared lock and a permit
// have none: Token returns 0, which every fence refuses. Their [Lock.Claims] still have a place in the queue.
func (l *Lock) Token() fencing.Token {
	if l.ticket.request.mode != keys.Exclusive {
		return 0
	}
	return l.ticket.token()
}

// Sequencer returns the lock's name and token. Pass it to every service that works on the lock's behalf, so that
// the service can refuse this holder once it has been overtaken. If there is no token, or if several
// locks are held, it returns the zero Sequencer, which every fence refuses; see [Lock.SequencerOf].
func (l *Lock) Sequencer() fencing.Sequencer {
	if len(l.ticket.entries) > 1 {
		return fencing.Sequencer{}
	}
	return l.SequencerOf(l.Name())
}

// SequencerOf is [Lock.Sequencer] for one of several locks that are held together. For any other name,
// it returns the zero Sequencer.
func (l *Lock) SequencerOf(name string) fencing.Sequencer {
	if l.Token() == 0 || !slices.Contains(l.ticket.request.names, name) {
		return fencing.Sequencer{}
	}
	return fencing.Sequencer{Lock: name, Token: l.Token()}
}

// Claims returns the holder's own entries in the queues, as others see them: one for each lock, sorted by name.
func (l *Lock) Claims() []Claim {
	t := l.ticket
	claims := make([]Claim, len(t.entries))
	for i, e := range t.entries {
		claims[i] = claimOf(keys.Claim{ClaimValue: t.value, Lock: e.Lock, Key: e.Key, Token: e.Token, Lease: l.session.Lease()})
		claims[i].Mode = Mode(e.Mode)
	}
	return claims
}

// Context returns a context that ends with the lock and has the lock's Err as its cause.
// It carries the lock's sequencer, if there is one; see fencing.FromContext. If only Unlock finds out that
// the lock had been lost, Err says so afterwards, but the cause still says that it was released.
func (l *Lock) Context() context.Context { return l.ctx }

// Done returns a channel that is closed when the lock has ended, whether it was lost or
// released.
func (l *Lock) Done() <-chan struct{} { return l.ctx.Done() }

// Err returns nil while the lock is held. After that, it returns ErrLost, or ErrNotHeld
// if the lock was released, with the reason. It reads the clock, so it is right as soon
// as a paused process continues. But the process can also pause right after calling Err,
// so only a fence protects a write.
func (l *Lock) Err() error {
	if l.watchdog != nil {
		l.endIfOverdue()
	}
	l.mu.Lock()
	err := l.err
	l.mu.Unlock()
	if err != nil {
		return err
	}
	return lockError(l.session.Err())
}

// Deadline returns the time until which the lock can be trusted if no further renewal
// succeeds. Each renewal extends it. It is the session's deadline, so it says nothing about a lock
// that has ended: ask Err for that.
func (l *Lock) Deadline() time.Time { return time.Now().Add(l.session.keeper.Left()) }

// TTL returns how long the lock stays taken after its holder has died, as granted by the cluster.
func (l *Lock) TTL() time.Duration { return l.session.TTL() }

// Bind returns a child of ctx that carries the lock's sequencer, if there is one. When
// the lock ends, the child is cancelled with the lock's Err as its cause. Call cancel
// when the work is done.
func (l *Lock) Bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	return l.bind(l.withTokens(ctx))
}

func (l *Lock) bind(ctx context.Context) (bound context.Context, cancel context.CancelFunc) {
	bound, end := context.WithCancelCause(ctx)
	if err := l.Err(); err != nil { // AfterFunc would cancel it only later, in another goroutine
		end(err)
	}
	stop := context.AfterFunc(l.ctx, func() { end(context.Cause(l.ctx)) })
	return bound, func() {
		stop()
		end(nil)
	}
}

// sharedKey is the context key for the token of a shared lock. The token is not passed as
// a sequencer, because services would mistake it for that of an exclusive holder.
type sharedKey struct{ lock string }

// withTokens returns a child of ctx that carries the tokens of the claims.
func (l *Lock) withTokens(ctx context.Context) context.Context {
	for _, e := range l.ticket.entries {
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
