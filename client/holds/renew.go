package holds

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// errWaits means that the claim exists but does not hold yet.
var errWaits = fmt.Errorf("%w: it still waits", fencing.ErrNotHeld)

// Renew extends a hold by ttl from now, or by its current TTL if ttl is 0. The token
// stays the same. Renew never acquires the lock again: if the hold has ended, it returns
// fencing.ErrNotHeld. After fencing.ErrUncertain, the hold has either TTL until it is
// renewed again. Of renewals that overlap, any one may decide the TTL. A full store refuses
// another TTL, and the hold is then renewed with the one it has.
func (h *Holds) Renew(ctx context.Context, ref Ref, ttl time.Duration) (Hold, error) {
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	q, err := h.queueWithLimit(ctx, ref.Lock, ref.Kind, 0)
	if err != nil {
		return Hold{}, err
	}
	for {
		c, err := h.find(ctx, q, q.Upto(ref.Token), ref.Token)
		if err == nil && !c.holds {
			err = errWaits
		}
		if err != nil {
			return Hold{}, err
		}
		renewed, err := h.keepAlive(ctx, clientv3.LeaseID(c.Lease))
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			continue // the claim has moved, or ended
		}
		if err != nil {
			return Hold{}, err
		}
		current := time.Duration(renewed.TTL) * time.Second
		if ttl == 0 || ttl == current {
			if !c.Moving {
				return Hold{ref, current}, nil
			}
			_, err := h.rewrite(ctx, c, c.put(false, clientv3.WithIgnoreLease()))
			if errors.Is(err, rpctypes.ErrNoSpace) { // a full store refuses the move, too
				return Hold{ref, current}, nil
			}
			if err != nil {
				return Hold{}, err
			}
			continue
		}
		granted, err := h.grant(ctx, ttl)
		if err != nil {
			return Hold{}, explainFull(fmt.Sprintf("change its TTL from %v to %v", current, ttl), err)
		}
		ttl = granted.TTL // etcd raises a TTL that is too short
		if ttl == current {
			h.revoke(ctx, granted.ID)
			continue
		}
		moved, err := h.move(ctx, q, c, granted.ID)
		if err != nil {
			return Hold{}, err
		}
		if moved {
			return Hold{ref, ttl}, nil
		}
	}
}

// Release ends a hold, even if ctx ends first. Releasing it again returns fencing.ErrNotHeld.
func (h *Holds) Release(ctx context.Context, ref Ref) error {
	q := h.queueOf(ref.Lock, ref.Kind)
	return h.end(ctx, q, q.Upto(ref.Token), ref.Token)
}

// Abandon removes the claim of a request that got no answer. If the request is still on its
// way, it may put a claim afterwards, which lasts for its TTL.
func (h *Holds) Abandon(ctx context.Context, r Request) error {
	q := h.queueOf(r.Lock, r.Kind)
	return h.end(ctx, q, clientv3.OpGet(r.key(q)), 0)
}

// found is a claim as it was last read.
type found struct {
	queue.Claim
	mod   int64 // the key's mod revision, which changes with its lease and its value
	holds bool  // if the claims before it were read, too
}

// put rewrites the claim, with or without the announcement of a move.
func (c found) put(moving bool, lease clientv3.OpOption) clientv3.Op {
	c.Moving = moving
	return clientv3.OpPut(c.Key, c.Encode(), lease)
}

// find reads a claim, and the claims before it if read returns them. If token is not 0,
// the claim must have it. find refuses the claims of sessions.
func (h *Holds) find(ctx context.Context, q claims.Queue, read clientv3.Op, token fencing.Token) (found, error) {
	resp, err := h.read(ctx, read)
	if err != nil {
		return found{}, err
	}
	if len(resp.Kvs) == 0 || token != 0 && resp.Kvs[0].CreateRevision != int64(token) {
		return found{}, fmt.Errorf("%w: there is no such claim on %s: it was released or broken, or its time has run out", fencing.ErrNotHeld, q.Kind.What(q.Lock))
	}
	c := found{claims.Read(q.Lock, resp.Kvs[0]), resp.Kvs[0].ModRevision, q.Awaits(resp.Kvs[1:]) == nil}
	if c.Kind != keys.KindHold {
		return found{}, fmt.Errorf("%w: token %v of %q belongs to a session, which renews and releases it itself", fencing.ErrNotHeld, c.Token, q.Lock)
	}
	return c, nil
}

// rewrite carries out operations that change or delete a claim, unless it has changed since
// it was read. It returns the claim as it is afterwards, whoever has changed it, or the zero
// value if it is gone.
func (h *Holds) rewrite(ctx context.Context, c found, ops ...clientv3.Op) (found, error) {
	unchanged := clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.mod)
	resp, err := h.txn(ctx, onlyIf(unchanged, ops...), clientv3.OpGet(c.Key))
	if err != nil {
		return found{}, err
	}
	now := resp.Responses[1].GetResponseRange().Kvs
	if len(now) == 0 || now[0].CreateRevision != int64(c.Token) {
		return found{}, nil
	}
	return found{Claim: claims.Read(c.Lock, now[0]), mod: now[0].ModRevision}, nil
}

// move moves a claim to a new lease, and reports whether the claim is there now. It revokes
// the leases that are certain not to carry the claim.
func (h *Holds) move(ctx context.Context, q claims.Queue, c found, to clientv3.LeaseID) (moved bool, err error) {
	if !c.Moving {
		c, err = h.rewrite(ctx, c, c.put(true, clientv3.WithIgnoreLease()))
		if err != nil || !c.Moving {
			h.revoke(ctx, to)
			return false, explainFull("change its TTL", err)
		}
	}
	now, err := h.rewrite(ctx, c, c.put(false, clientv3.WithLease(to)), putSeal(h.sealKey(q, to), to))
	if errors.Is(err, rpctypes.ErrLeaseNotFound) { // the new lease has already ended
		return false, nil
	}
	if err != nil {
		return false, outcome.WriteError(ctx, "change its TTL", err, h.etcd.Endpoints())
	}
	if now.Lease != c.Lease {
		h.revokeFormer(ctx, q, c)
	}
	moved = now.Lease == int64(to)
	if !moved {
		h.revoke(ctx, to)
	}
	return moved, nil
}

// end deletes the claim that read finds, even if ctx ends first.
func (h *Holds) end(ctx context.Context, q claims.Queue, read clientv3.Op, token fencing.Token) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), Patience)
	defer cancel()
	c, err := h.find(ctx, q, read, token)
	if err != nil {
		return err
	}
	for c.Token != 0 {
		lease := clientv3.LeaseID(c.Lease)
		seal := h.sealKey(q, lease)
		sealed := clientv3.Compare(clientv3.CreateRevision(seal), ">", 0) // revokeFormer relies on a seal that was there before
		now, err := h.rewrite(ctx, c, clientv3.OpDelete(c.Key), onlyIf(sealed, putSeal(seal, lease)))
		if errors.Is(err, rpctypes.ErrNoSpace) { // a full store refuses puts, but not deletes
			now, err = h.rewrite(ctx, c, clientv3.OpDelete(c.Key))
		}
		if err != nil {
			return outcome.WriteError(ctx, "delete its claim", err, h.etcd.Endpoints())
		}
		if now.Lease != c.Lease {
			h.revokeFormer(ctx, q, c)
		}
		c = now
	}
	return nil
}

// explainFull adds advice to the error of a full store, and returns any other as it is.
func explainFull(op string, err error) error {
	if errors.Is(err, rpctypes.ErrNoSpace) {
		return outcome.Refused(op, err)
	}
	return err
}

func (h *Holds) grant(ctx context.Context, ttl time.Duration) (*lease.Lease, error) {
	return lease.Grant(ctx, h.etcd, h.members, lease.NewClock(), ttl)
}

// keepAlive renews a lease once. If a member hangs, another one is asked.
func (h *Holds) keepAlive(ctx context.Context, lease clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	return outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
		return h.etcd.KeepAliveOnce(ctx, lease)
	})
}

// keepWaiting renews a lease after a pause, and then regularly until ctx ends. Between
// renewals, it takes no goroutine.
func (h *Holds) keepWaiting(ctx context.Context, lease clientv3.LeaseID, pause time.Duration) {
	renew := func() {
		renewed, err := h.keepAlive(ctx, lease)
		switch {
		case ctx.Err() != nil, errors.Is(err, rpctypes.ErrLeaseNotFound):
		case err != nil:
			h.keepWaiting(ctx, lease, time.Second/3)
		default:
			h.keepWaiting(ctx, lease, time.Duration(renewed.TTL)*time.Second/3)
		}
	}
	time.AfterFunc(pause, func() { h.catch(renew) })
}

// revoke revokes a lease that this call has granted and no longer needs, in the background.
// If that fails, the lease expires.
func (h *Holds) revoke(ctx context.Context, lease clientv3.LeaseID) {
	h.background(ctx, func(ctx context.Context) { h.revokeNow(ctx, lease) })
}

// revokeFormer revokes the lease that a claim had before it was moved or deleted, in the
// background. Anybody may have put that claim, under any lease, so it revokes only a lease
// that carries a hold's seal and no other keys. Any other lease is left to its owner.
func (h *Holds) revokeFormer(ctx context.Context, q claims.Queue, c found) {
	lease := clientv3.LeaseID(c.Lease)
	h.background(ctx, func(ctx context.Context) {
		state, err := outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
			return h.etcd.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())
		})
		if err != nil {
			return
		}
		// The leader answers, and may not have applied the claim's change yet.
		others := slices.DeleteFunc(state.Keys, func(key []byte) bool { return string(key) == c.Key })
		if len(others) == 1 && string(others[0]) == h.sealKey(q, lease) {
			h.revokeNow(ctx, lease)
		}
	})
}

func (h *Holds) revokeNow(ctx context.Context, lease clientv3.LeaseID) {
	_, _ = outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
		return h.etcd.Revoke(ctx, lease)
	})
}

// background calls f in a goroutine that Close waits for, with the caller's login and a
// timeout of its own.
func (h *Holds) background(ctx context.Context, f func(context.Context)) {
	h.work.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), Patience)
		defer cancel()
		h.catch(func() { f(ctx) })
	})
}

// sealKey returns the key that shows watchers how a claim ended, like a session's seal: a
// release changes it, and it disappears with the lease.
func (h *Holds) sealKey(q claims.Queue, lease clientv3.LeaseID) string {
	return h.space.Seal(sealAt(q), int64(lease))
}

func putSeal(key string, lease clientv3.LeaseID) clientv3.Op {
	return clientv3.OpPut(key, rand.Text(), clientv3.WithLease(lease))
}

func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "=", 0) }

func onlyIf(holds clientv3.Cmp, ops ...clientv3.Op) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{holds}, ops, nil)
}

func sealAt(q claims.Queue) string { return keys.SealAt(q.Lock, q.Kind == claims.Permit) }

func (h *Holds) read(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
	resp, err := h.txn(ctx, op)
	if err != nil {
		return nil, err
	}
	return (*clientv3.GetResponse)(resp.Responses[0].GetResponseRange()), nil
}

func (h *Holds) txn(ctx context.Context, ops ...clientv3.Op) (*clientv3.TxnResponse, error) {
	return outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return h.etcd.Txn(ctx).Then(ops...).Commit()
	})
}
