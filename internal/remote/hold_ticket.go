package remote

// A hold goes through the same queues as a session's claim, and waits in the same way. What differs
// is who owns it: it has a lease of its own, and no state is kept between calls. Its key is derived
// from an ID that the caller repeats, so any client can find it again.
//
// Without a session there is no journal. Every request is hedged, so its duplicate may be answered
// first, or be applied long after the call has returned. Four rules make that harmless:
//
//  1. A transaction is applied at most once. The one that puts a claim also puts the seal of
//     its lease, and requires that there is none yet. All others compare the claim's mod
//     revision, which they change.
//  2. A failed compare proves nothing, since a duplicate may have succeeded. Both branches
//     read the claim, and only that decides what happens next.
//  3. A lease is offered to one transaction only, and etcd chooses its ID, so that a late
//     grant cannot revive it. Once that transaction is decided, a lease that does not carry
//     the claim never will, and may be revoked. Until then, it is left alone.
//  4. A move to another lease is announced in the claim before it is sent. A renewal that finds the
//     announcement rewrites the claim, so a move whose caller gave up cannot undo a later renewal.
//     This costs moves a second commit, and lets all other renewals do without any.

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
	"github.com/fencelock/fencelock/internal/queue"
	"github.com/fencelock/fencelock/internal/wait"
)

// maxWaitingTTL limits a hold's TTL until it is granted. If its caller is gone by then, nobody
// else would release it.
const maxWaitingTTL = time.Minute

// holdTicket is the [ticket] of a hold, during one call.
type holdTicket struct {
	claimSet
	asked Request
	key   string

	lease       int64         // of the claim, once that is known
	ttl         time.Duration // for which this call has granted or renewed that lease, or 0
	alone       bool          // this call has put the claim into an empty queue, so its TTL has just begun
	granted     bool          // the claim has been seen to hold
	stopRenewal func()        // of a claim that waits
}

func newHoldTicket(c *core.Core, asked Request) *holdTicket {
	t := &holdTicket{claimSet: claimSet{core: c, request: asked.request()}, asked: asked, stopRenewal: func() {}}
	t.key = holdKey(t.queue(asked.Name), cmp.Or(asked.IdempotencyKey, rand.Text()))
	return t
}

// holdKey derives the key of a hold's claim from what a repeated request has in common with the first one.
func holdKey(q queue.Queue, idempotencyKey string) string {
	sum := sha256.Sum256([]byte(string(q.Mode) + "\x00" + idempotencyKey))
	return keys.ClaimIn(q.Prefix(), int64(binary.BigEndian.Uint64(sum[:8])>>1), 0)
}

// repeatable reports whether the caller comes back for the claim if this call fails.
func (t *holdTicket) repeatable() bool { return t.asked.IdempotencyKey != "" }

// extended reports whether the claim may have been given a TTL above maxWaitingTTL.
func (t *holdTicket) extended() bool { return t.granted && t.asked.TTL > maxWaitingTTL }

// checkQueue refuses a request before it writes a claim: for a wrong limit, or because it would not wait.
func (t *holdTicket) checkQueue(ctx context.Context) error {
	t.request.limit = t.asked.Limit
	err := t.agreeOnLimit(ctx)
	if err == nil && t.request.try && !t.repeatable() {
		_, err = t.refuseIfLocked(ctx)
	}
	return err
}

// enqueue puts the claim under a new lease, or finds that of an earlier request. If the claim has to
// wait, its lease is renewed until grant or withdraw is called.
func (t *holdTicket) enqueue(ctx context.Context) (queue.Position, error) {
	c := t.core
	release, err := c.Conn.AcquireWrite(ctx, conn.NewWork)
	if err != nil {
		return queue.Position{}, c.Conn.ReadError(ctx, "put its claim", err)
	}
	defer release()
	if err := t.put(ctx); err != nil || t.alone {
		return queue.Position{}, err
	}
	at, err := queue.Locate(ctx, c.Conn, t.entries, nil, 0)
	if at.Ahead != nil && !t.request.try {
		ctx, t.stopRenewal = context.WithCancel(ctx)
		t.keepAlive(ctx)
	}
	return at, err
}

// put puts the claim, or finds that of an earlier request with the same key.
func (t *holdTicket) put(ctx context.Context) error {
	const op = "put its claim"
	c, req, q := t.core, t.asked, t.queue(t.asked.Name)
	value := c.ClaimValue(req.Labels)
	value.Owner = cmp.Or(req.Owner, value.Owner)
	value.Kind, value.Reason, value.Seal = keys.KindHold, req.Reason, q.SealAt()
	if t.repeatable() { // a repeated request costs no commit
		resp, err := c.Conn.Read(ctx, "look for its claim", conn.Txn{Then: []clientv3.Op{clientv3.OpGet(t.key)}})
		if err != nil {
			return err
		}
		if earlier := queue.First(resp, 0); earlier != nil {
			t.record(earlier)
			return nil
		}
	}
	for {
		granted, err := c.GrantLease(ctx, op, min(req.TTL, maxWaitingTTL))
		if err != nil {
			return err
		}
		ifs, put := q.Enqueue(t.key, value, granted.ID)
		resp, err := c.Conn.Write(ctx, op, conn.Txn{Class: conn.NewWork, Then: []clientv3.Op{
			once(sealKey(c, q, granted), granted, clientv3.OpTxn(ifs, []clientv3.Op{put}, nil)),
			clientv3.OpGet(t.key),
			clientv3.OpGet(q.Prefix(), clientv3.WithPrefix(), clientv3.WithCountOnly()), // reading a long queue would be slow
		}})
		switch {
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			continue
		case err != nil && t.repeatable(): // its claim may be there when the caller comes back
			return err
		case err != nil:
			c.Revoke(ctx, granted)
			return err
		}

		stored := queue.First(resp, 1)
		ours := stored.GetLease() == int64(granted.ID)
		if !ours { // another request with this key came first, or the semaphore's limit has changed
			c.Revoke(ctx, granted)
		}
		if stored != nil {
			t.record(stored)
			if ours {
				t.ttl = granted.TTL
			}
			t.alone = ours && !keys.DecodeClaim(stored.Value).Moving && resp.Responses[2].GetResponseRange().Count == 1
			return nil
		}
		if err := t.checkQueue(ctx); err != nil {
			return err
		}
	}
}

// record records the claim as it is stored.
func (t *holdTicket) record(stored *mvccpb.KeyValue) {
	t.entries = []queue.Entry{{Queue: t.queue(t.asked.Name), Key: t.key, Token: fencing.Token(stored.CreateRevision)}}
	t.lease = stored.Lease
}

// keepAlive renews the claim's lease three times in each TTL, until ctx ends; that of an earlier request
// at once. Unlike a session, it has no deadline: a waiter trusts nothing, and its lease may outlast an outage.
func (t *holdTicket) keepAlive(ctx context.Context) {
	c := t.core
	waiting := lease.Of(c.Conn, c.Clock, t.lease)
	pause := t.ttl / 3
	c.Background(func() {
		for wait.Sleep(ctx, pause) {
			renewed, err := waiting.Renew(ctx)
			switch {
			case errors.Is(err, lease.ErrGone):
				return
			case err != nil:
				pause = time.Second / 3
			default:
				pause = renewed.TTL / 3
			}
		}
	})
}

// grant starts the hold's TTL, which counts from now, and may be longer than a waiter's.
func (t *holdTicket) grant(ctx context.Context) (err error) {
	t.stopRenewal()
	t.granted = true
	switch {
	case t.extended():
		t.ttl, err = t.extend(ctx)
	case !t.alone:
		t.ttl, err = renewHold(ctx, t.core, t.holdID(), 0)
	}
	return err
}

// extend gives the claim the TTL that was asked for. While the members refuse that because they are behind,
// each attempt renews the TTL that the claim has, so it keeps the lock.
func (t *holdTicket) extend(ctx context.Context) (time.Duration, error) {
	backoff := wait.Backoff{Max: time.Second} // an earlier request with the same key may have chosen a short TTL
	for {
		ttl, err := renewHold(ctx, t.core, t.holdID(), t.asked.TTL)
		if !errors.Is(err, conn.ErrOverloaded) {
			return ttl, err
		}
		if !backoff.Sleep(ctx) {
			return 0, fmt.Errorf("%w: %w: %w", fencing.ErrUnavailable, err, ctx.Err())
		}
	}
}

// withdraw deletes the claim, unless the caller comes back for it.
func (t *holdTicket) withdraw(ctx context.Context, failure error) error {
	t.stopRenewal()
	c := t.core
	remove := func(ctx context.Context) error {
		return deleteHold(ctx, c, t.queue(t.asked.Name), clientv3.OpGet(t.key), 0)
	}
	leftBehind := false // a claim that the caller does not expect
	switch {
	case t.repeatable() && errors.Is(failure, client.ErrLocked) && ctx.Err() == nil: // it keeps its place for a whole TTL from now
		_, _ = lease.Of(c.Conn, c.Clock, t.lease).Renew(ctx) // if this fails, the next request may have to queue again
	case t.repeatable():
		leftBehind = t.extended()
	case t.token() == 0 && ctx.Err() != nil: // there may be no claim, and the error says so already
		c.CleanUp(ctx, func(ctx context.Context) { _ = remove(ctx) })
	default:
		err := remove(ctx)
		leftBehind = err != nil && !errors.Is(err, fencing.ErrNotHeld)
	}
	return t.explain(ctx, failure, leftBehind)
}

// explain returns the error for a caller that gets no hold.
func (t *holdTicket) explain(ctx context.Context, err error, leftBehind bool) error {
	switch {
	case errors.Is(err, fencing.ErrNotHeld), errors.Is(err, queue.ErrClaimGone):
		why := cmp.Or(t.core.FindBreak(ctx, t.entries...), errors.New("its time ran out, or somebody broke it"))
		return fmt.Errorf("%w: the claim left the queue while it waited: %w", fencing.ErrUnavailable, why)
	case t.token() == 0, errors.Is(err, client.ErrLocked): // no claim is known, or it does not hold
		return err
	case !t.granted && !errors.Is(err, fencing.ErrUnavailable):
		err = t.core.Conn.ReadError(ctx, "wait in the queue", err)
	}
	switch {
	case leftBehind && t.extended():
		return &leftBehindError{Hold{t.holdID(), t.asked.TTL}, err}
	case leftBehind:
		return &leftBehindError{Hold{t.holdID(), min(t.asked.TTL, maxWaitingTTL)}, err}
	case errors.Is(err, fencing.ErrUncertain) && !conn.Answered(err): // the claim is gone, so its move no longer matters
		return fmt.Errorf("%w: no answer came while the TTL was set, so the lock was released again; try again", fencing.ErrUnavailable)
	}
	return err
}

// leftBehindError names the hold that a failed acquisition may have left. It matches
// [ErrUncertain] and its cause.
type leftBehindError struct {
	hold  Hold
	cause error
}

func (e *leftBehindError) Error() string {
	return fmt.Sprintf("%v; the lock may stay taken for up to %v; to release it, run: fencelock release %s",
		e.cause, e.hold.TTL, e.hold.ID)
}

// LeftBehind lets a gateway release the hold with other credentials than those that have failed.
func (e *leftBehindError) LeftBehind() ID { return e.hold.ID }

func (e *leftBehindError) Unwrap() []error { return []error{fencing.ErrUncertain, e.cause} }
