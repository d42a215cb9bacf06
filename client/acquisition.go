package client

import (
	"context"
	"errors"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// acquisition is one request's attempt to get its lock. It puts the claim, and is solely responsible for deleting it.
type acquisition struct {
	session    *Session
	request    request
	localQueue *localQueue // the local queue in which it is first, or nil
	waited     bool        // it has had to wait for another claim, in the local queue or in etcd
	reserved   int         // the number of claims for which it has reserved room in the session

	usesDefaultSession bool // if so, it moves to the next default session when this one is retired

	claim  queue.Entry       // the claim; its token is 0 until it is known to have been put
	value  keys.ClaimValue   // the value stored in the claim
	number int               // the number in the claim's key
	put    *sessiontxn.Write // the write that puts the claim; nil once its outcome is recorded
}

func (s *Session) newAcquisition(req request, usesDefaultSession bool) *acquisition {
	s.occupancy.enter() // until release has deleted the claim
	q := queue.Queue{Space: s.client.core.Space, Lock: req.name, Mode: req.mode, Permits: req.permits}
	return &acquisition{session: s, request: req, usesDefaultSession: usesDefaultSession, claim: queue.Entry{Queue: q}}
}

func (a *acquisition) waiter() queue.Waiter {
	return queue.Waiter{Conn: a.session.conn, Entry: a.claim, Lines: &a.session.client.core.Lines}
}

// prepare gets the session ready for the claim. It waits for its turn among the session's goroutines that want
// the same lock, reserves room in the session, makes sure that the session has a seal, and builds the claim's value.
func (a *acquisition) prepare(ctx context.Context) error {
	s := a.session
	local, err := s.localQueues.enter(ctx, a.request)
	if errors.Is(err, context.DeadlineExceeded) && a.waitedForOthers(ctx, local) {
		// The error should name the holder, which takes a read. If thousands of goroutines time out together, their
		// reads would delay the lock's next handoffs, so they share one.
		_, err, _ = local.lookups.Do("", func() (any, error) { return nil, a.waiter().FinalCheck(ctx, queue.BehindClaim) })
	}
	if err != nil {
		return err
	}
	a.localQueue = local
	a.waited = local.everClaimed()

	if !s.occupancy.reserve(a.request.claimsToReserve, a.usesDefaultSession) {
		return errRetired
	}
	a.reserved = a.request.claimsToReserve

	// The session's first request creates the seal, which commits a Raft entry. The seal is the key that the session's
	// transactions compare and rewrite, so that a duplicate is not applied (see package sessiontxn). It is stored next
	// to that request's lock, because a user who may take the lock may also write there.
	sealLocation, err := s.lifetime.Committer.EnsureSeal(ctx, a.claim.SealLocation())
	if err != nil {
		return err
	}

	a.value = s.claimValue(a.request, sealLocation)
	return nil
}

// enqueue puts the claim, and returns its position.
func (a *acquisition) enqueue(ctx context.Context) (queue.Position, error) {
	for {
		pos, applied, err := a.putClaim(ctx, sessiontxn.NewEnqueue(a.newClaim()))
		if applied || err != nil {
			return pos, err
		}

		// Another tool has taken the key, or the semaphore's stored number of permits differs from the request's.
		if err := a.claim.AgreeOnPermits(ctx, a.session.conn); err != nil {
			return pos, err
		}
	}
}

// putClaim sends a write that puts the claim, and returns its position. If the write is not applied, and there is
// no error, one of its conditions did not hold.
func (a *acquisition) putClaim(ctx context.Context, put *sessiontxn.Write) (pos queue.Position, applied bool, err error) {
	a.put = put
	if err := a.session.lifetime.Committer.Do(ctx, put); errors.Is(err, sessiontxn.ErrUnanswered) {
		return pos, false, err // withdraw waits for the outcome
	}

	a.recordPut()
	if put.Err != nil || !put.Applied {
		return pos, false, put.Err
	}

	pos, known := put.Position(a.claim)
	if !known {
		var since int64
		if put.Responses != nil { // the member has just answered, but has only counted the claims
			since = put.Revision
		}
		pos, err = queue.Locate(ctx, a.session.conn, a.claim, nil, since)
	}
	return pos, true, err
}

// newClaim chooses a key in the queue, and returns the claim to put there.
func (a *acquisition) newClaim() sessiontxn.Claim {
	s, prefix := a.session, a.claim.Prefix()
	a.number = s.claimNumbers.take(prefix)
	a.claim.Key = keys.ClaimIn(prefix, s.Lease(), a.number)
	return sessiontxn.Claim{Entry: a.claim, Value: a.value, Lease: s.lifetime.LeaseRef.ID}
}

// recordPut records the outcome of the write that puts the claim.
func (a *acquisition) recordPut() {
	put := a.put
	a.put = nil
	if put.Applied {
		a.claim.Token = fencing.Token(put.Revision)
		a.localQueue.noteClaim()
		return
	}

	// The claim was not put, so its number is normally free again. The exception is a key that another tool has already
	// created: its number stays taken, so that the next attempt chooses a different key. A blocking request for a lock
	// has only one condition, that the key is absent, so a failed compare means that the key exists.
	if keyExists := put.Err == nil && !a.request.try && a.request.mode != keys.Permit; !keyExists {
		a.session.claimNumbers.free(a.claim.Prefix(), a.number)
	}
}

// release submits the deletion of the claim, and then makes way for the next goroutine in the local queue. It
// returns nil if there is no claim.
func (a *acquisition) release(when sessiontxn.Timing) *sessiontxn.Write {
	s, e := a.session, a.claim
	defer s.localQueues.leave(a.localQueue)
	if e.Token == 0 {
		s.occupancy.leave(a.reserved)
		return nil
	}

	if s.localQueues.hasWaiters(a.localQueue) {
		// Let the deletion wait a moment for the next goroutine's put, so that one commit does both.
		when = sessiontxn.Linger
	}

	// A TryLock right after UnlockAsync must not find our own old claim, so it waits for this deletion.
	done := s.client.core.PendingWrites.Add(e.Lock)
	deletion := sessiontxn.NewDelete(e.Lock, e.Key, e.Token, func() {
		s.claimNumbers.free(e.Prefix(), a.number)
		done()
		s.occupancy.leave(a.reserved)
	})
	s.lifetime.Committer.Submit(deletion, when)
	return deletion
}
