package conn

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// If clients respond to a slow cluster by sending it more requests, it will never recover. So a client
// limits itself in three ways: it bounds the writes in flight; it has a budget for duplicates, and delays
// them while responses are slow or work is refused; and it backs off after such a refusal. Renewals are
// exempt from the bound and the budget, so that holders keep their locks.
//
// When a member fails, all its clients turn to the others at once. Those are then slow, but no client has a latency
// sample that says so. If each client went on to send duplicates and to watch its claims, the members would answer no
// renewal in time. So a client whose stream is cut, or whose request needs a duplicate, assumes that the members are
// congested until one of them has answered promptly; see [Conn.Congested].

const (
	// maxWrites is how many sessions and holds of one client write at the same time, for each Class. (A hold is a lock
	// that belongs to no process; see package hold.)
	// Members allow 4,096 streams on a connection, and renewals must not have to wait for one.
	maxWrites = 64

	// A client may send hedgeBurst duplicates at once, and then one per hedgeInterval.
	hedgeBurst    = 32
	hedgeInterval = 100 * time.Millisecond

	// OverloadBackoff is the maximum backoff after a member has refused a request because it is overloaded.
	OverloadBackoff = 2 * time.Second

	// An answer that takes longer than promptAnswer indicates that the members are congested.
	promptAnswer = 500 * time.Millisecond
)

// Class is a request's priority under overload. The client states it, so that members need not guess.
type Class int

// These are the classes.
const (
	Urgent    Class = iota // anything but new work: for example, a release, a break, or a holder's write
	Sheddable              // a new lease or a new claim, which members refuse while they are overloaded
)

// String returns the name of the class as it is sent to the members.
func (class Class) String() string {
	if class == Sheddable {
		return keys.ClassNew
	}
	return keys.ClassUrgent
}

// Label returns a context that tells the member the request's class. Call it within an attempt of [Hedge], which
// drops earlier metadata.
func (class Class) Label(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, keys.RequestClass, class.String())
}

// AcquireWrite waits for one of the maxWrites slots of a class, first come, first served. The caller holds the slot
// while its write is in flight. Each class has its own slots, so a release does not wait for a slot behind new claims.
// AcquireWrite fails only if ctx ends.
//
// A gateway's callers share the slots. Each caller may have at most maxWrites places in the queue for them, so
// a burst from one caller delays the others by only one round of writes.
func (c *Conn) AcquireWrite(ctx context.Context, class Class) (release func(), err error) {
	c.findLeaderIfUnknown()
	leave, err := c.awaitPlace(ctx, class.String(), maxWrites)
	if err != nil {
		return func() {}, err
	}

	if err := c.writes[class].Acquire(ctx, 1); err != nil {
		leave()
		return func() {}, err
	}
	return func() {
		c.writes[class].Release(1)
		leave()
	}, nil
}

// TryAcquireWrite is like [Conn.AcquireWrite] for the client's own writes, but fails if it would have to wait.
func (c *Conn) TryAcquireWrite(class Class) (release func(), ok bool) {
	c.findLeaderIfUnknown()
	if !c.writes[class].TryAcquire(1) {
		return nil, false
	}
	return func() { c.writes[class].Release(1) }, true
}

// ErrOverloaded is how [TrySend] reports that a member is overloaded.
var ErrOverloaded = errors.New(overloadText)

// ErrDuplicateRefused is an [ErrOverloaded] for a request that was sent more than once, so another attempt may be applied.
var ErrDuplicateRefused = fmt.Errorf("%w", ErrOverloaded)

// TrySend is like [Conn.Send], but does not retry a transaction that a member refuses because it is overloaded.
func (c *Conn) TrySend(ctx context.Context, p Policy, txn Txn) (*clientv3.TxnResponse, error) {
	return TrySend(ctx, c, p, c.sender(txn))
}

// TrySend is like [Hedge], but returns ErrOverloaded as soon as a member refuses the request because it is overloaded.
func TrySend[T any](ctx context.Context, c *Conn, p Policy, send func(context.Context) (T, error)) (T, error) {
	var attempts atomic.Int64
	resp, err := Hedge(ctx, c, p, func(ctx context.Context) (T, error) {
		attempts.Add(1)
		resp, err := send(ctx)
		if c.noteOverload(err) {
			err = ErrOverloaded
		}
		return resp, err
	})
	if errors.Is(err, ErrOverloaded) && attempts.Load() > 1 {
		err = ErrDuplicateRefused
	}
	return resp, err
}

// Overloaded reports whether a member refused a request because it is overloaded. Other members may not be.
func Overloaded(err error) bool {
	return err != nil && errors.Is(etcdError(err), rpctypes.ErrTooManyRequests)
}

// noteOverload is like Overloaded, and remembers the refusal for [Conn.Unavailable].
func (c *Conn) noteOverload(err error) bool {
	overloaded := Overloaded(err)
	if overloaded {
		c.overloaded.Store(new(time.Now()))
	}
	return overloaded
}

// refusedRecently reports whether a member recently refused a request because it was overloaded.
func (c *Conn) refusedRecently() bool {
	refused := c.overloaded.Load()
	return refused != nil && time.Since(*refused) < slowMemory
}

// Congested reports whether the members may be too busy for anything but renewals: they recently refused work or
// answered slowly, or one of them seems to have failed and none has answered since.
func (c *Conn) Congested() bool {
	return c.refusedRecently() || c.latency.recent() > promptAnswer || c.latency.suspected()
}

// congestionDelay returns how long congestion holds back the next duplicate of a request. The result is negative if the
// request has less time left than its [Policy.HedgeBeforeDeadline].
func (c *Conn) congestionDelay(ctx context.Context, p Policy) time.Duration {
	if p.HedgeBeforeDeadline <= 0 || !c.Congested() {
		return 0
	}
	if deadline, ok := ctx.Deadline(); ok {
		return min(maxSlowDelay, time.Until(deadline)-p.HedgeBeforeDeadline)
	}
	return maxSlowDelay
}

// newHedgeBudget returns a full token bucket. Each duplicate takes one token.
func newHedgeBudget() *rate.Limiter { return rate.NewLimiter(rate.Every(hedgeInterval), hedgeBurst) }

// mayHedge reports whether a slow request may be duplicated now. The duplicate does not count against the
// budget if another request has found a better member since generation.
func (c *Conn) mayHedge(p Policy, generation int64) bool {
	return generation != c.Generation() || p.Renewal || c.budget.Allow()
}
