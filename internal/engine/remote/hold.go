package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Hold is a claim that has been acquired. Anyone who has its ID can renew and release it through any client,
// unless it belongs to an open session.
type Hold struct {
	ID
	TTL time.Duration // 0 in an open session
}

// ID identifies a [Hold]. Its text form is the sequencer. For shared locks and permits a suffix is added, so
// that every fence refuses the ID: such holders do not exclude each other, and must not fence each other off.
type ID struct {
	fencing.Sequencer
	Mode keys.Mode // empty means keys.Exclusive
}

func (id ID) String() string {
	if id.mode() == keys.Exclusive {
		return id.Sequencer.String()
	}
	return id.Sequencer.String() + "/" + string(id.Mode)
}

// ReleaseCommand returns the shell command that releases the claim.
func (id ID) ReleaseCommand() string { return shell.Command("release", []string{id.String()}) }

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

// Renew extends a hold by ttl from now, or by its current TTL if ttl is 0. The token stays the same. Renew
// never reacquires the lock: if the hold has ended, it returns ErrNotHeld. After ErrUncertain, the hold may
// have either TTL until it is renewed again. If renewals overlap, any of them may determine the TTL. A claim
// in an open session is renewed only by renewing the session.
//
// A full store or an overloaded cluster refuses to change the TTL. Renew then renews the hold with its current TTL, and
// returns an error. Under overload, the error is ErrUnavailable, and the Hold is returned too, with its TTL.
func Renew(ctx context.Context, c *core.Core, id ID, ttl time.Duration) (Hold, error) {
	return RenewInOrder(ctx, c, id, RenewRequest{TTL: ttl})
}

// RenewInOrder is like [Renew], for a request that may arrive after a later one. After [ErrUnnumbered] or
// [ErrSuperseded], the hold has the TTL that it had before.
func RenewInOrder(ctx context.Context, c *core.Core, id ID, r RenewRequest) (Hold, error) {
	ttl := r.TTL
	if err := cmp.Or(id.check(), checkTTL(cmp.Or(ttl, lease.MinTTL))); err != nil {
		return Hold{}, err
	}

	return core.WhileOpen(ctx, c, func(ctx context.Context) (Hold, error) {
		granted, err := renewHold(ctx, c, id, r)
		refused := errors.Is(err, conn.ErrOverloaded)
		if refused { // this also cancels earlier changes of the TTL that are still on their way, but leaves the number for a retry
			granted, err = renewHold(ctx, c, id, RenewRequest{Number: max(r.Number-1, 0)})
		}
		if refused && errors.Is(err, ErrSuperseded) { // perhaps only by a duplicate, which has made the change
			refused = false
			granted, err = renewHold(ctx, c, id, r)
		}

		switch {
		case err != nil:
			return Hold{}, err
		case refused:
			err = fmt.Errorf("renewed for %v as before, not for %v: cluster %w: %w",
				granted, ttl, fencing.ErrUnavailable, conn.ErrOverloaded)
		case ttl != 0:
			granted = min(granted, minGrantedTTL(ttl))
		}
		return Hold{id, granted}, err
	})
}

// minGrantedTTL returns the least that a member grants for ttl, given that its election timeout is at least a second.
// A hold is promised no more, because any renewal for the same ttl may move it to a shorter lease from another member,
// even if that renewal is a duplicate or its answer is lost.
func minGrantedTTL(ttl time.Duration) time.Duration {
	const shortest = 2 * time.Second // 1.5 election timeouts, rounded up
	rounded := (ttl + time.Second - 1).Truncate(time.Second)
	return max(rounded, shortest)
}

// Check returns nil if the claim with this ID holds, and ErrNotHeld if it is waiting or has ended. The claim
// may have any mode, and may belong to a remote session or to a process. Check changes nothing. A claim never
// comes back, so nil also means that the claim has held ever since it was granted.
func Check(ctx context.Context, c *core.Core, id ID) error {
	if err := id.check(); err != nil {
		return err
	}

	return c.WhileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		q := c.Queue(id.Lock, id.mode())
		if err := q.AgreeOnPermits(ctx, c.Conn); err != nil {
			return err
		}
		_, err := findHolder(ctx, c, q, id.Token)
		return err
	})
}

// Release ends a hold. It keeps trying for up to the request timeout even if ctx ends, since nobody else
// would release the hold. If the hold has already ended, it returns ErrNotHeld.
func Release(ctx context.Context, c *core.Core, id ID) error {
	if err := id.check(); err != nil {
		return err
	}

	q := c.Queue(id.Lock, id.mode())
	return c.WhileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
		defer cancel()
		return findAndDelete(ctx, c, q, q.Find(id.Token), id.Token)
	})
}

func (id ID) check() error {
	if !id.Token.Valid() {
		return fmt.Errorf("token %v of %q: %w: tokens are greater than zero", id.Token, id.Lock, fencing.ErrMalformed)
	}
	return cmp.Or(fencing.CheckName(id.Lock), checkMode(id.Mode))
}

func checkMode(mode keys.Mode) error {
	switch mode {
	case "", keys.Exclusive, keys.Shared, keys.Permit:
		return nil
	}
	return fmt.Errorf("mode %q: want %q, %q or %q", mode, keys.Exclusive, keys.Shared, keys.Permit)
}

func checkTTL(ttl time.Duration) error {
	if ttl < lease.MinTTL || ttl > lease.MaxTTL {
		return fmt.Errorf("TTL %v: want %v to %v", ttl, lease.MinTTL, lease.MaxTTL)
	}
	return nil
}
