package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// Hold is a lock that belongs to no process. It lasts until its TTL ends, and anyone who has its
// ID can renew or release it, through any client.
type Hold struct {
	ID
	TTL time.Duration // 0 in a detached session
}

// ID identifies a [Hold]. Its text form is the sequencer. Shared locks and permits have a
// suffix after it, so that every fence refuses it: their holders do not exclude each other, and
// must not fence each other.
type ID struct {
	fencing.Sequencer
	Mode keys.Mode // empty: keys.Exclusive
}

func (id ID) String() string {
	if id.mode() == keys.Exclusive {
		return id.Sequencer.String()
	}
	return id.Sequencer.String() + "/" + string(id.Mode)
}

func (id ID) mode() keys.Mode { return cmp.Or(id.Mode, keys.Exclusive) }

// ParseID parses the text form. Its errors are those of [fencing.ParseSequencer].
func ParseID(text string) (id ID, err error) {
	id.Mode = keys.Exclusive
	for _, mode := range []keys.Mode{keys.Shared, keys.Permit} {
		if rest, ok := strings.CutSuffix(text, "/"+string(mode)); ok {
			text, id.Mode = rest, mode
			break
		}
	}
	id.Sequencer, err = fencing.ParseSequencer(text)
	return id, err
}

// Request says which hold to acquire.
type Request struct {
	Name  string        // the lock or semaphore to acquire
	Mode  keys.Mode     // default keys.Exclusive
	Limit int           // of a semaphore
	TTL   time.Duration // in whole seconds, at least client.MinTTL; 0 with a Session
	Wait  time.Duration // 0: do not wait

	// IdempotencyKey, if set, makes the request safe to repeat: one with the same key continues with
	// the same claim, and its first TTL. After ErrLocked, that claim keeps its place in the queue for
	// that TTL, at most a minute.
	IdempotencyKey string

	// Session, if set, is the detached session with which the hold is renewed and ends. The request then has
	// a Number, and no TTL, IdempotencyKey or Reason.
	Session Session

	// Number identifies the request in its Session. It is above zero, and rises with each new request.
	// A request with the same number continues with the same claim. It fails with ErrNotHeld if that claim has
	// ended, or if a number that is higher by a multiple of 128 came first. After ErrLocked, a request without
	// Wait leaves nothing. After any other failure but ErrNotHeld and ErrLost, repeat or cancel it: its claim
	// may last as long as the session.
	Number int64

	Owner  string // default Config.Owner
	Reason string // for people; empty if a running program renews the hold
	Labels map[string]string
}

// Acquire takes a lock that outlives the client. It returns a *LockedError if the lock is still
// taken after req.Wait. After ErrUncertain, the request may have left a claim: for at most a minute,
// or, if the error names its sequencer, for the time that the error says.
//
// Unlike Lock, it fails with ErrUnavailable if its claim cannot be put within the request timeout. If ctx
// ends while it has a claim, it takes up to the request timeout to delete that.
//
// It never returns a shorter TTL than was asked for, except with an IdempotencyKey. An overloaded cluster
// refuses to raise a TTL above a minute; Acquire then keeps the lock, and retries for as long as it may wait.
func Acquire(ctx context.Context, c *core.Core, req Request) (Hold, error) {
	if err := req.check(); err != nil {
		return Hold{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, min(req.Wait, client.MaxTTL)+c.Conn.Timeout())
	defer cancel()
	return core.WhileOpen(ctx, c, func(ctx context.Context) (Hold, error) {
		if req.detached() {
			return acquireDetached(ctx, c, req)
		}
		t := newHoldTicket(c, req)
		if err := t.checkQueue(ctx); err != nil {
			return Hold{}, err
		}
		if err := acquire(ctx, t); err != nil {
			return Hold{}, err
		}
		return Hold{t.holdID(), t.ttl}, nil
	})
}

// detached reports whether the request is meant for a detached session.
func (r Request) detached() bool { return r.Session.ID != "" || r.Number != 0 }

func (r Request) request() request {
	return request{names: []string{r.Name}, mode: cmp.Or(r.Mode, keys.Exclusive), limit: r.Limit, try: r.Wait == 0, maxWait: r.Wait}
}

// holdID returns the ID of a hold's claim.
func (cs *claimSet) holdID() ID {
	return ID{fencing.Sequencer{Lock: cs.request.names[0], Token: cs.token()}, cs.request.mode}
}

func (r Request) check() error {
	if err := cmp.Or(keys.CheckName(r.Name), checkMode(r.Mode)); err != nil {
		return err
	}
	switch {
	case r.detached() && (r.TTL != 0 || r.IdempotencyKey != "" || r.Reason != ""):
		return fmt.Errorf("hold %q: a request in a session has no TTL, idempotency key or reason", r.Name)
	case !r.detached() && (r.TTL < client.MinTTL || r.TTL > client.MaxTTL):
		return fmt.Errorf("hold %q: TTL %v: say how long it lasts, at least %v", r.Name, r.TTL, client.MinTTL)
	case r.Wait < 0:
		return fmt.Errorf("wait %v: want zero or more", r.Wait)
	case r.Mode == keys.Permit:
		return checkLimit(r.Name, r.Limit)
	case r.Limit != 0:
		return fmt.Errorf("lock %q: only a semaphore has a limit: set the mode to %q", r.Name, keys.Permit)
	}
	return nil
}

func checkMode(mode keys.Mode) error {
	switch mode {
	case "", keys.Exclusive, keys.Shared, keys.Permit:
		return nil
	}
	return fmt.Errorf("mode %q: want %q, %q or %q", mode, keys.Exclusive, keys.Shared, keys.Permit)
}

// Renew extends a hold by ttl from now, or by its current TTL if ttl is 0. The token
// stays the same. It never acquires the lock again: if the hold has ended, it returns
// ErrNotHeld. After ErrUncertain, the hold has either TTL until it is renewed again. Of renewals
// that overlap, any one may decide the TTL. A hold in a detached session is renewed only with its session.
//
// A full store and an overloaded cluster refuse another TTL. Renew then renews the hold with the one
// it has, and returns an error. Under overload, that is ErrUnavailable, and comes with the Hold and its TTL.
func Renew(ctx context.Context, c *core.Core, id ID, ttl time.Duration) (Hold, error) {
	if err := cmp.Or(id.check(), checkTTL(cmp.Or(ttl, client.MinTTL))); err != nil {
		return Hold{}, err
	}
	return core.WhileOpen(ctx, c, func(ctx context.Context) (Hold, error) {
		granted, err := renewHold(ctx, c, id, ttl)
		refused := errors.Is(err, conn.ErrOverloaded)
		if refused { // this also cancels an earlier change of the TTL that is still on its way
			granted, err = renewHold(ctx, c, id, 0)
		}
		switch {
		case err != nil:
			return Hold{}, err
		case refused:
			err = fmt.Errorf("renewed for %v as before, not for %v: %w: %w",
				granted, ttl, fencing.ErrUnavailable, conn.ErrOverloaded)
		}
		return Hold{id, granted}, err
	})
}

// Check returns nil if the claim with this ID holds, and ErrNotHeld if it waits or has ended. The claim may have
// any mode, and may be that of a [Hold] or of a [Session]. Check changes nothing. A claim never comes back, so
// nil also means that it has held ever since it was granted.
func Check(ctx context.Context, c *core.Core, id ID) error {
	if err := id.check(); err != nil {
		return err
	}
	return c.WhileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		q := c.Queue(id.Lock, id.mode())
		if err := q.AgreeOnLimit(ctx, c.Conn); err != nil {
			return err
		}
		_, err := findHolder(ctx, c, q, id.Token)
		return err
	})
}

// Release ends a hold. It goes on for the request timeout even if ctx ends, since nobody else
// would release it. If the hold has ended, it returns ErrNotHeld.
func Release(ctx context.Context, c *core.Core, id ID) error {
	if err := id.check(); err != nil {
		return err
	}
	q := c.Queue(id.Lock, id.mode())
	return c.WhileOpen(ctx, func(ctx context.Context) error { return deleteHold(ctx, c, q, q.Tail(id.Token), id.Token) })
}

// Cancel is like [Release], for the claim of a request with an IdempotencyKey. If the
// request is still on its way, it may put a claim afterwards, which lasts for its TTL.
//
// In a detached session, it cancels the request with that Number, which can put no claim from then on.
// It is no error if there is none.
func Cancel(ctx context.Context, c *core.Core, req Request) error {
	if err := cmp.Or(keys.CheckName(req.Name), checkMode(req.Mode)); err != nil {
		return err
	}
	if req.detached() {
		return c.WhileOpen(ctx, func(ctx context.Context) error { return cancelDetached(ctx, c, req) })
	}
	q := c.Queue(req.Name, cmp.Or(req.Mode, keys.Exclusive))
	read := clientv3.OpGet(holdKey(q, req.IdempotencyKey))
	return c.WhileOpen(ctx, func(ctx context.Context) error { return deleteHold(ctx, c, q, read, 0) })
}

func (id ID) check() error {
	if !id.Token.Valid() {
		return fmt.Errorf("token %v of %q: %w: tokens are greater than zero", id.Token, id.Lock, fencing.ErrMalformed)
	}
	return cmp.Or(keys.CheckName(id.Lock), checkMode(id.Mode))
}
