package remote

// The lease of a hold: how it is renewed, replaced and revoked. See hold_ticket.go for the rules.

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
	"github.com/fencelock/fencelock/internal/queue"
)

// holdClaim is the claim of a hold, as it was last read. The zero holdClaim is gone.
type holdClaim struct {
	keys.Claim
	revision int64 // the key's mod revision, which changes with its lease and its value
}

// detached reports whether the claim belongs to a detached session.
func (h holdClaim) detached() bool { return h.Request > 0 }

// put rewrites the claim, with or without the announcement of a move.
func (h holdClaim) put(moving bool, lease clientv3.OpOption) clientv3.Op {
	h.Moving = moving
	return clientv3.OpPut(h.Key, h.Encode(), lease)
}

// checkIsHold refuses the claim of a session that is not detached: only its process may renew or release it.
func (h holdClaim) checkIsHold() error {
	if h.Kind != keys.KindHold && !h.detached() {
		return fmt.Errorf("%w: token %v of %q belongs to a session, which renews and releases it itself", fencing.ErrNotHeld, h.Token, h.Lock)
	}
	return nil
}

// findClaim reads a claim of any kind, and reports whether the queue's rule admits it if read also returns the
// claims ahead. If token is not 0, the claim must have it.
func findClaim(ctx context.Context, c *core.Core, q queue.Queue, read clientv3.Op, token fencing.Token) (_ holdClaim, holds bool, _ error) {
	resp, err := c.Conn.Read(ctx, "read its claim", conn.Txn{Then: []clientv3.Op{read}})
	if err != nil {
		return holdClaim{}, false, err
	}
	found := queue.Found(resp.Responses[0])
	if len(found) == 0 || token != 0 && found[0].CreateRevision != int64(token) {
		if token != 0 {
			if broken := c.FindBreak(ctx, queue.Entry{Queue: q, Token: token}); broken != nil {
				return holdClaim{}, false, fmt.Errorf("%w: %v: %w", fencing.ErrNotHeld, q, broken)
			}
		}
		return holdClaim{}, false, fmt.Errorf("%w: there is no such claim on %v: it was released or broken, or its time has run out",
			fencing.ErrNotHeld, q)
	}
	h := holdClaim{queue.Decode(q.Lock, found[0]), found[0].ModRevision}
	return h, q.Predecessor(found[1:]) == nil, nil
}

// findHolder is like findClaim, but refuses a claim that does not hold in the mode of q.
func findHolder(ctx context.Context, c *core.Core, q queue.Queue, token fencing.Token) (holdClaim, error) {
	h, holds, err := findClaim(ctx, c, q, q.Tail(token), token)
	if err == nil && !holds && q.Mode == keys.Permit { // it may have been granted under a higher limit
		var last fencing.Token
		last, err = q.ReadLastGranted(ctx, c.Conn)
		holds = token <= last
	}
	switch {
	case err != nil:
		return holdClaim{}, err
	case q.Mode != keys.Permit && q.Mode != h.Mode:
		return holdClaim{}, fmt.Errorf("%w: token %v of %q belongs to a claim in the mode %q", fencing.ErrNotHeld, token, q.Lock, h.Mode)
	case !holds:
		return holdClaim{}, fmt.Errorf("%w: it still waits", fencing.ErrNotHeld)
	}
	return h, nil
}

// rewriteHold carries out operations that change or delete a claim, unless it has changed since it
// was read. It returns the claim as it is afterwards, whoever has changed it.
func rewriteHold(ctx context.Context, c *core.Core, op string, h holdClaim, ops ...clientv3.Op) (holdClaim, error) {
	unchanged := clientv3.Compare(clientv3.ModRevision(h.Key), "=", h.revision)
	resp, err := c.Conn.Write(ctx, op, conn.Txn{Then: []clientv3.Op{onlyIf(unchanged, ops...), clientv3.OpGet(h.Key)}})
	if err != nil {
		return holdClaim{}, err
	}
	if now := queue.First(resp, 1); now.GetCreateRevision() == int64(h.Token) {
		return holdClaim{queue.Decode(h.Lock, now), now.ModRevision}, nil
	}
	return holdClaim{}, nil
}

// renewHold renews a claim that holds, and returns its TTL. A lease's TTL cannot change, so for
// another one, the claim moves to a new lease. If the members refuse that because they are behind, the
// error is [conn.ErrOverloaded], and the old lease has just been renewed.
func renewHold(ctx context.Context, c *core.Core, id ID, ttl time.Duration) (time.Duration, error) {
	ctx, cancel := c.Conn.WithTimeout(ctx)
	defer cancel()
	q, token := c.Queue(id.Lock, id.mode()), id.Token
	if err := q.AgreeOnLimit(ctx, c.Conn); err != nil {
		return 0, err
	}
	for {
		h, err := findHolder(ctx, c, q, token)
		if err != nil {
			return 0, err
		}
		if err := h.checkIsHold(); err != nil {
			return 0, err
		}
		if h.detached() {
			return 0, fmt.Errorf("%w: token %v of %q belongs to a session: renew that instead", fencing.ErrNotHeld, token, q.Lock)
		}
		current, err := lease.Of(c.Conn, c.Clock, h.Lease).Renew(ctx)
		if errors.Is(err, lease.ErrGone) {
			continue // the claim has moved, or ended
		}
		if err != nil {
			return 0, c.Conn.ReadError(ctx, "renew its lease", err)
		}

		if ttl != 0 && ttl != current.TTL {
			var moved bool
			if ttl, moved, err = moveHold(ctx, c, q, h, current.TTL, ttl); moved || err != nil {
				return ttl, err
			}
			continue
		}
		if !h.Moving {
			return current.TTL, nil
		}
		_, err = rewriteHold(ctx, c, "cancel a change of its TTL", h, h.put(false, clientv3.WithIgnoreLease()))
		if errors.Is(err, rpctypes.ErrNoSpace) { // a full store refuses the move, too
			return current.TTL, nil
		}
		if err != nil {
			return 0, err
		}
	}
}

// moveHold moves a claim to a new lease, and reports whether the claim is there now. It returns the
// TTL as etcd grants it, which raises one that is too short. It revokes the leases that are certain
// not to carry the claim.
func moveHold(ctx context.Context, c *core.Core, q queue.Queue, h holdClaim, from, to time.Duration) (_ time.Duration, moved bool, _ error) {
	op := fmt.Sprintf("change its TTL from %v to %v", from, to)
	next, err := lease.TryGrant(ctx, c.Conn, c.Clock, to) // the claim's lease could end while Grant retries
	if err != nil {
		return 0, false, c.Conn.ReadError(ctx, op, err)
	}
	if next.TTL != from && !h.Moving {
		h, err = rewriteHold(ctx, c, op, h, h.put(true, clientv3.WithIgnoreLease()))
	}
	if next.TTL == from || !h.Moving {
		c.Revoke(ctx, next)
		return next.TTL, false, err
	}

	now, err := rewriteHold(ctx, c, op, h, h.put(false, clientv3.WithLease(next.ID)), putSeal(sealKey(c, q, next), next))
	if errors.Is(err, rpctypes.ErrLeaseNotFound) { // the new lease has already ended
		return next.TTL, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	if now.Lease != h.Lease {
		revokeFormer(ctx, c, q, h)
	}
	if now.Lease != int64(next.ID) {
		c.Revoke(ctx, next)
		return next.TTL, false, nil
	}
	return next.TTL, true, nil
}

// deleteHold deletes the claim that read finds, even if ctx ends first.
func deleteHold(ctx context.Context, c *core.Core, q queue.Queue, read clientv3.Op, token fencing.Token) error {
	ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
	defer cancel()
	h, _, err := findClaim(ctx, c, q, read, token)
	if err != nil {
		return err
	}
	if err := h.checkIsHold(); err != nil {
		return err
	}
	return deleteClaim(ctx, c, q, h)
}

// deleteClaim deletes a hold's claim, however it has changed since it was read.
func deleteClaim(ctx context.Context, c *core.Core, q queue.Queue, h holdClaim) (err error) {
	for h.Token != 0 && err == nil {
		h, err = deleteIfUnchanged(ctx, c, q, h)
	}
	return err
}

// deleteIfUnchanged deletes a claim unless it has changed since it was read, and returns it as it is afterwards.
// It revokes the lease of a hold that has one of its own.
func deleteIfUnchanged(ctx context.Context, c *core.Core, q queue.Queue, h holdClaim) (holdClaim, error) {
	const op = "delete its claim"
	sealAt := q.SealAt()
	if h.detached() {
		sealAt = h.Seal
	}
	seal := touchSeal(c.Space.Seal(sealAt, h.Lease)) // revokeFormer relies on a seal that was there before
	now, err := rewriteHold(ctx, c, op, h, clientv3.OpDelete(h.Key), seal)
	if errors.Is(err, rpctypes.ErrNoSpace) { // a full store refuses puts, but not deletes
		now, err = rewriteHold(ctx, c, op, h, clientv3.OpDelete(h.Key))
	}
	if err == nil && now.Lease != h.Lease && !h.detached() {
		revokeFormer(ctx, c, q, h)
	}
	return now, err
}

// revokeFormer revokes the lease that a claim had before it was moved or deleted. Anybody may have
// put that claim, under any lease, so it revokes only a lease that carries a hold's seal and no other
// keys. Any other lease is left to its owner.
func revokeFormer(ctx context.Context, c *core.Core, q queue.Queue, h holdClaim) {
	former := lease.Of(c.Conn, c.Clock, h.Lease)
	c.CleanUp(ctx, func(ctx context.Context) {
		state, err := former.State(ctx)
		if err != nil {
			return
		}
		// The leader answers, and may not have applied the claim's change yet.
		others := slices.DeleteFunc(state.Keys, func(key []byte) bool { return string(key) == h.Key })
		if len(others) == 1 && string(others[0]) == sealKey(c, q, former) {
			_ = former.Revoke(ctx)
		}
	})
}

// sealKey returns the key that shows watchers how a claim ended, like a session's seal: a
// release changes it, and it disappears with the lease.
func sealKey(c *core.Core, q queue.Queue, l *lease.Lease) string {
	return c.Space.Seal(q.SealAt(), int64(l.ID))
}

func putSeal(key string, l *lease.Lease) clientv3.Op {
	return clientv3.OpPut(key, rand.Text(), clientv3.WithLease(l.ID))
}

// once carries out operations only if a new lease has no seal yet, and puts it.
func once(seal string, l *lease.Lease, ops ...clientv3.Op) clientv3.Op {
	return onlyIf(clientv3.Compare(clientv3.CreateRevision(seal), "=", 0), append(ops, putSeal(seal, l))...)
}

func onlyIf(condition clientv3.Cmp, ops ...clientv3.Op) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{condition}, ops, nil)
}
