// Package holds acquires locks that belong to no process. A hold is one claim in the lock's
// queue, with a lease of its own. Anyone who has its [Ref] can renew or release it, through
// any member:
//
//	Acquire ──▶ put the claim ──▶ wait for its turn ──▶ a Hold ──▶ Renew … Release
//
// No state is kept between calls. The key of a claim is derived from the ID that the caller
// repeats, and its token is the revision at which the key was created. The TTL of a lease
// cannot change, so a renewal with another TTL moves the key to a new lease.
//
// # Duplicates
//
// Every request is hedged, so its duplicate may be answered first, or be applied long after
// the call has returned. Four rules make that harmless:
//
//  1. A transaction is applied at most once. The one that puts a claim also puts the seal of
//     its lease, and requires that there is none yet. All others compare the claim's mod
//     revision, which they change.
//  2. A failed compare proves nothing, since a duplicate may have succeeded. Both branches
//     read the claim, and only that decides what happens next.
//  3. A lease is offered to one transaction only, and etcd chooses its ID, so that a late
//     grant cannot revive it. Once that transaction is decided, a lease that does not carry
//     the claim never will, and may be revoked. Until then, it is left alone.
//  4. A move is announced in the claim before it is sent. A renewal that finds the announcement
//     rewrites the claim, so a move whose caller gave up cannot undo a later renewal. This
//     costs moves a second commit, and lets all other renewals do without any.
package holds

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/panics"
)

const (
	// Patience is how long a call waits for the cluster to answer.
	Patience = 5 * time.Second

	// firstTTL limits the TTL until the lock is held. If the caller is gone by then, no
	// one else releases the lock.
	firstTTL = time.Minute

	// maxRequests limits how many calls send requests to etcd at the same time.
	maxRequests = 64
)

// Holds acquires, renews and releases locks. It is safe for concurrent use.
type Holds struct {
	// OnPanic, if set before the first call, receives panics of background goroutines as
	// *panics.Error. They end that work only, and waiting calls read their queue again.
	OnPanic func(error)

	etcd     *clientv3.Client
	members  *outcome.Members
	space    keys.Space
	requests chan struct{} // see limited

	mu       sync.Mutex
	caches   map[string]*queueCache
	checking bool // checkMember runs
	work     sync.WaitGroup
}

// New returns a Holds that uses an etcd client. An empty namespace is the default one.
func New(etcd *clientv3.Client, namespace string) (*Holds, error) {
	space, err := keys.NewSpace(namespace)
	return &Holds{etcd: etcd, members: outcome.NewMembers(mathrand.Int64()), space: space, requests: make(chan struct{}, maxRequests), caches: map[string]*queueCache{}}, err
}

// Close waits for background work. Every call must have returned.
func (h *Holds) Close() { h.work.Wait() }

// Request describes the lock to acquire.
type Request struct {
	Lock   string // or semaphore
	Kind   claims.Kind
	Limit  int           // of a semaphore
	User   string        // keeps the IDs of different users apart
	ID     string        // a repeated request finds its claim by this ID; without one, a refused request leaves no claim
	TTL    time.Duration // whole seconds
	Wait   time.Duration // 0: do not wait
	Owner  string
	Reason string // for people; empty if a running program renews the hold
	Labels map[string]string
}

// Acquire acquires a lock. It returns a *LockedError if the lock is still taken after
// r.Wait. After fencing.ErrUncertain, the request may have left a claim: for at most a minute,
// or, if the error names its sequencer, for the time that the error says.
func (h *Holds) Acquire(ctx context.Context, r Request) (Hold, error) {
	if err := keys.CheckName(r.Lock); err != nil {
		return Hold{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, r.Wait+Patience)
	defer cancel()
	q, err := h.queueWithLimit(ctx, r.Lock, r.Kind, r.Limit)
	if err == nil && r.ID == "" && r.Wait == 0 {
		err = h.refuseIfLocked(ctx, q)
	}
	if err != nil {
		return Hold{}, err
	}
	remembered := r.ID != ""
	r.ID = cmp.Or(r.ID, rand.Text())
	var held Hold
	var c queue.Claim
	err = h.limited(ctx, func() (err error) {
		held, c, err = h.enqueue(ctx, q, r, remembered)
		return err
	})
	if err == nil && held.TTL == 0 {
		held, err = h.await(ctx, q, c, r)
	}
	ttl := min(r.TTL, firstTTL) // the longest that the claim may have
	if err == nil && held.TTL < r.TTL && r.TTL > firstTTL {
		ttl = r.TTL
		held, err = h.Renew(ctx, held.Ref, r.TTL)
	}
	if err == nil {
		return held, nil
	}

	// A caller with an ID comes back for its claim, but may expect it to end within firstTTL.
	leftBehind := ttl > firstTTL
	if !remembered {
		abandonErr := h.Abandon(ctx, r)
		leftBehind = abandonErr != nil && !errors.Is(abandonErr, fencing.ErrNotHeld)
	}
	switch {
	case errors.Is(err, fencing.ErrNotHeld):
		err = fmt.Errorf("%w: the claim left the queue while it waited: its time ran out, or somebody broke it", fencing.ErrUnavailable)
	case c.Token == 0, errors.As(err, new(*LockedError)): // no claim is known, or it does not hold
	case leftBehind:
		err = &leftBehindError{Hold{refOf(q, c), ttl}, err}
	case errors.Is(err, fencing.ErrUncertain) && !outcome.Answered(err): // the claim is gone, so its move no longer matters
		err = fmt.Errorf("%w: no answer came while the TTL was set, so the lock was released again; try again", fencing.ErrUnavailable)
	}
	return Hold{}, err
}

// queueOf returns the queue of a lock or semaphore, without the limit.
func (h *Holds) queueOf(lock string, kind claims.Kind) claims.Queue {
	if kind == claims.Permit {
		return claims.Queue{Lock: lock, Kind: kind, Prefix: h.space.Permits(lock)}
	}
	return claims.Queue{Lock: lock, Kind: kind, Prefix: h.space.Queue(lock)}
}

// queueWithLimit returns the queue with the limit of a semaphore. Limit 0 accepts any.
func (h *Holds) queueWithLimit(ctx context.Context, lock string, kind claims.Kind, limit int) (q claims.Queue, err error) {
	if q = h.queueOf(lock, kind); kind == claims.Permit {
		q.Limit, err = claims.AgreeOnLimit(ctx, h.etcd, h.members, h.space, lock, limit)
	}
	return q, err
}

// refuseIfLocked returns a *LockedError if a new claim would have to wait. It writes nothing.
func (h *Holds) refuseIfLocked(ctx context.Context, q claims.Queue) error {
	found, err := h.read(ctx, q.Oldest())
	if err != nil {
		return err
	}
	if holder := q.Awaits(found.Kvs); holder != nil {
		holder.ClaimValue = holder.Abridged()
		return &LockedError{*holder, int(found.Count), q.Kind}
	}
	return nil
}

// limited calls f in another goroutine, and waits for it. Requests to etcd need a lot
// of stack, which thousands of waiting goroutines would keep. For the same reason, only
// a few callers can do this at the same time.
func (h *Holds) limited(ctx context.Context, f func() error) error {
	select {
	case h.requests <- struct{}{}:
		defer func() { <-h.requests }()
	case <-ctx.Done():
		return ctx.Err()
	}
	done := make(chan error)
	go func() { done <- panics.Catch(f) }()
	err := <-done
	if errors.As(err, new(*panics.Error)) {
		panic(err) // as if f had run in this goroutine
	}
	return err
}

// catch runs the work of a background goroutine.
func (h *Holds) catch(f func()) {
	err := panics.Catch(func() error {
		f()
		return nil
	})
	if err != nil && h.OnPanic != nil {
		h.OnPanic(err)
	}
}

// enqueue puts a claim, or finds the claim of an earlier request with the same ID. The TTL is
// 0 if the claim may have to wait.
func (h *Holds) enqueue(ctx context.Context, q claims.Queue, r Request, remembered bool) (held Hold, c queue.Claim, err error) {
	value := keys.ClaimValue{
		Owner:  r.Owner,
		Mode:   r.Kind.Mode(),
		Kind:   keys.KindHold,
		Reason: r.Reason,
		Since:  time.Now().UTC(),
		Labels: r.Labels,
		Seal:   sealAt(q),
	}
	key := r.key(q)
	for {
		found, err := h.read(ctx, clientv3.OpGet(key)) // a repeated request costs no commit
		if err != nil {
			return held, c, err
		}
		if len(found.Kvs) > 0 {
			return held, claims.Read(r.Lock, found.Kvs[0]), nil
		}
		granted, err := h.grant(ctx, min(r.TTL, firstTTL))
		if err != nil {
			return held, c, explainFull("put its claim", err)
		}
		seal := h.sealKey(q, granted.ID)
		put := clientv3.OpPut(key, value.Encode(), clientv3.WithLease(granted.ID))
		if q.Kind == claims.Permit { // the members remove the limit of a semaphore without claims
			put = onlyIf(clientv3.Compare(clientv3.Value(h.space.Limit(r.Lock)), "=", strconv.Itoa(q.Limit)), put)
		}
		done, err := h.txn(ctx,
			onlyIf(absent(seal), putSeal(seal, granted.ID), onlyIf(absent(key), put)),
			clientv3.OpGet(key),
			clientv3.OpGet(q.Prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())) // reading a long queue would be slow
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			continue
		}
		if err != nil {
			if !remembered { // otherwise the caller repeats the request, and its claim may be there
				h.revoke(ctx, granted.ID)
			}
			return held, c, outcome.WriteError(ctx, "put its claim", err, h.etcd.Endpoints())
		}
		now := done.Responses[1].GetResponseRange().Kvs
		if len(now) == 0 || now[0].Lease != int64(granted.ID) { // another request with this ID came first, or the limit has changed
			h.revoke(ctx, granted.ID)
			if q, err = h.queueWithLimit(ctx, r.Lock, r.Kind, r.Limit); err != nil {
				return held, c, err
			}
			continue
		}
		c = claims.Read(r.Lock, now[0])
		if done.Responses[2].GetResponseRange().Count == 1 && !c.Moving { // there is no other claim
			held = Hold{refOf(q, c), granted.TTL}
		}
		return held, c, nil
	}
}

// key derives the claim's key from the fields that a repeated request has in common with
// the first one, so that any member finds its claim.
func (r Request) key(q claims.Queue) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%d", r.User, r.ID, r.Kind))
	return keys.ClaimIn(q.Prefix, int64(binary.BigEndian.Uint64(sum[:8])>>1), 0)
}

// await waits until the claim holds. It renews the lease in the meantime, and once more
// at the end.
func (h *Holds) await(ctx context.Context, q claims.Queue, c queue.Claim, r Request) (Hold, error) {
	waiting, stop := context.WithTimeout(ctx, r.Wait)
	defer stop()
	h.keepWaiting(ctx, clientv3.LeaseID(c.Lease), 0)
	for {
		held, err := h.awaitTurn(ctx, waiting, q, &c)
		if err != nil {
			return Hold{}, err
		}
		if held && !c.Moving {
			renewed, err := h.keepAlive(ctx, clientv3.LeaseID(c.Lease))
			if err == nil {
				return Hold{refOf(q, c), time.Duration(renewed.TTL) * time.Second}, nil
			}
			if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return Hold{}, err
			}
		}
		// The watch has ended, or another request with this ID has renewed the claim.
		hold, err := h.Renew(ctx, refOf(q, c), 0)
		if !errors.Is(err, errWaits) || !outcome.Pause(ctx, 100*time.Millisecond) {
			return hold, err
		}
	}
}
