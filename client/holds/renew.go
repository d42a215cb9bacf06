package holds

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// errWaits means that the claim exists but does not hold yet.
var errWaits = fmt.Errorf("%w: it still waits", fencing.ErrNotHeld)

// Renew extends a hold by ttl from now, or by its current TTL if ttl is 0. The token
// stays the same. Renew never acquires the lock again: if the hold has ended, it returns
// fencing.ErrNotHeld.
func (h *Holds) Renew(ctx context.Context, ref Ref, ttl time.Duration) (Hold, error) {
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	q, err := h.queueWithLimit(ctx, ref.Lock, ref.Kind, 0)
	if err != nil {
		return Hold{}, err
	}
	want := int64(ttl / time.Second)
	for {
		c, err := h.find(ctx, q, q.Upto(ref.Token), ref.Token)
		if err == nil && !c.holds {
			err = errWaits
		}
		if err != nil {
			return Hold{}, fmt.Errorf("%s: %w", ref, err)
		}
		renewed, err := h.keepAlive(ctx, clientv3.LeaseID(c.Lease))
		switch {
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			continue // the claim has moved, or ended
		case err != nil:
			return Hold{}, err
		case want == 0 || renewed.TTL == want:
			return Hold{ref, time.Duration(renewed.TTL) * time.Second}, nil
		}
		lease, err := h.grant(ctx, ttl)
		if err != nil {
			return Hold{}, err
		}
		want = lease.TTL // etcd raises a TTL that is too short
		if moved, err := h.move(ctx, q, c, lease.ID); moved || err != nil {
			return Hold{ref, time.Duration(want) * time.Second}, err
		}
		h.revoke(ctx, lease.ID)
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
	mod   int64 // the key's mod revision, which changes with its lease
	holds bool  // if the claims before it were read, too
}

// unchanged returns compares that hold while the claim exists and has the same lease.
func (c found) unchanged() []clientv3.Cmp {
	return []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(c.Key), "=", int64(c.Token)), clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.mod)}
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

// move moves a claim to another lease, unless the claim has changed.
func (h *Holds) move(ctx context.Context, q claims.Queue, c found, lease clientv3.LeaseID) (done bool, err error) {
	resp, err := h.txn(ctx, c.unchanged(), clientv3.OpPut(c.Key, c.Encode(), clientv3.WithLease(lease)), h.seal(q, lease))
	if err != nil || !resp.Succeeded {
		return false, err
	}
	h.revoke(ctx, clientv3.LeaseID(c.Lease))
	return true, nil
}

// end deletes the claim that read finds, even if ctx ends first. A full store refuses to put
// the seal, but it always revokes a lease.
func (h *Holds) end(ctx context.Context, q claims.Queue, read clientv3.Op, token fencing.Token) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), Patience)
	defer cancel()
	for tried := false; ; tried = true {
		c, err := h.find(ctx, q, read, token)
		if tried && errors.Is(err, fencing.ErrNotHeld) {
			return nil // an earlier attempt deleted it, and its answer was lost
		}
		if err != nil {
			return err
		}
		resp, err := h.txn(ctx, c.unchanged(), clientv3.OpDelete(c.Key), h.seal(q, clientv3.LeaseID(c.Lease)))
		switch {
		case errors.Is(err, rpctypes.ErrNoSpace):
			_, err = h.etcd.Revoke(ctx, clientv3.LeaseID(c.Lease))
		case err == nil && resp.Succeeded:
			h.revoke(ctx, clientv3.LeaseID(c.Lease))
			return nil
		}
		if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
	}
}

// grant grants a lease with an ID of its own choice, so that copies of the request grant
// only one.
func (h *Holds) grant(ctx context.Context, ttl time.Duration) (*clientv3.LeaseGrantResponse, error) {
	req := &pb.LeaseGrantRequest{ID: mathrand.Int64(), TTL: int64(ttl / time.Second)}
	return outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		granted, err := clientv3.RetryLeaseClient(h.etcd).LeaseGrant(ctx, req)
		if err = rpctypes.Error(err); err != nil && !errors.Is(err, rpctypes.ErrLeaseExist) {
			return nil, err
		}
		return &clientv3.LeaseGrantResponse{ID: clientv3.LeaseID(req.ID), TTL: max(req.TTL, granted.GetTTL())}, nil
	})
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
	time.AfterFunc(pause, func() {
		renewed, err := h.keepAlive(ctx, lease)
		switch {
		case ctx.Err() != nil, errors.Is(err, rpctypes.ErrLeaseNotFound):
		case err != nil:
			h.keepWaiting(ctx, lease, time.Second/3)
		default:
			h.keepWaiting(ctx, lease, time.Duration(renewed.TTL)*time.Second/3)
		}
	})
}

// revoke revokes a lease that is no longer needed, in the background. If that fails, the
// lease expires.
func (h *Holds) revoke(ctx context.Context, lease clientv3.LeaseID) {
	h.work.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), Patience)
		defer cancel()
		_, _ = h.etcd.Revoke(ctx, lease)
	})
}

// seal puts the key that shows watchers how a claim ended, like a session's seal: a
// release changes it, and it disappears with the lease.
func (h *Holds) seal(q claims.Queue, lease clientv3.LeaseID) clientv3.Op {
	return clientv3.OpPut(h.space.Seal(sealAt(q), int64(lease)), rand.Text(), clientv3.WithLease(lease))
}

func sealAt(q claims.Queue) string { return keys.SealAt(q.Lock, q.Kind == claims.Permit) }

func (h *Holds) read(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
	resp, err := h.txn(ctx, nil, op)
	if err != nil {
		return nil, err
	}
	return (*clientv3.GetResponse)(resp.Responses[0].GetResponseRange()), nil
}

func (h *Holds) txn(ctx context.Context, ifs []clientv3.Cmp, then ...clientv3.Op) (*clientv3.TxnResponse, error) {
	return outcome.Ask(ctx, h.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return h.etcd.Txn(ctx).If(ifs...).Then(then...).Commit()
	})
}
