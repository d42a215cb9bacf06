package remote

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/queue"
)

// acquire takes the locks of a request. Every kind of lock takes these steps, in a session or as a hold.
//
// The invariants:
//
//   - The token is the revision at which the claim was put, so tokens rise in the order of the queue.
//   - A claim holds once it has been seen, at one revision, to exist with none ahead of it. No claim
//     can get ahead of it after that.
//   - From the moment that a claim may exist, its ticket owns its deletion: it is withdrawn here if
//     there is no grant, and otherwise released by the holder.
func acquire(ctx context.Context, t ticket) error {
	// Enqueue: one transaction puts the claims, and reads what is ahead of them.
	at, err := t.enqueue(ctx)

	// Wait: watch the claim ahead, until there is none.
	if err == nil && at.Ahead != nil {
		err = t.claims().wait(ctx, at)
	}

	// Hold: from now on, the claims last until they are released, or their lease ends.
	if err == nil {
		err = t.grant(ctx)
	}
	if err != nil {
		return t.withdraw(ctx, err)
	}
	return nil
}

// ticket is the place of one request in its queues. Its implementations differ in whose lease the
// claims have: a [sessionTicket] writes through its session's journal, a [holdTicket] has a lease of
// its own, and a [detachedTicket] has that of a session which belongs to no process.
type ticket interface {
	claims() *claimSet

	// enqueue puts a claim into each queue, all at one revision, and returns their position.
	enqueue(context.Context) (queue.Position, error)

	// grant hands the claims to the caller, once they hold.
	grant(context.Context) error

	// withdraw gives up the claims after a failure, and returns the error for the caller.
	withdraw(ctx context.Context, failure error) error
}

// withdrawTimeout is how long a call that gets no lock takes to name the holder, and then to delete
// its claims. A healthy cluster answers within this time, so nothing is left when the call returns.
const withdrawTimeout = 250 * time.Millisecond

// request says which locks to take, and how.
type request struct {
	names   []string // one, or several to be held together
	mode    keys.Mode
	limit   int           // of a semaphore
	try     bool          // do not wait
	maxWait time.Duration // 0: until the context ends
	labels  map[string]string
	value   []byte
}

// String names the locks, for messages.
func (r request) String() string {
	const shown = 5
	switch {
	case len(r.names) > shown:
		return fmt.Sprintf("locks %q and %d more", r.names[:shown], len(r.names)-shown)
	case len(r.names) > 1:
		return fmt.Sprintf("locks %q", r.names)
	}
	return queue.Queue{Lock: r.names[0], Mode: r.mode}.String()
}

// claimSet is a request and its claims. Its methods only read the queues.
type claimSet struct {
	core    *core.Core
	request request
	entries []queue.Entry // one for each lock; their tokens are 0 until they have been put
}

func (cs *claimSet) claims() *claimSet { return cs }

// queue returns the queue of one of the request's locks.
func (cs *claimSet) queue(name string) queue.Queue {
	return queue.Queue{Space: cs.core.Space, Lock: name, Mode: cs.request.mode, Limit: cs.request.limit}
}

// token returns the token of the claims, or 0 if they are not known to have been put.
func (cs *claimSet) token() fencing.Token {
	if len(cs.entries) == 0 {
		return 0
	}
	return cs.entries[0].Token
}

// wait returns nil when the claims hold, and a *LockedError if the request's time is up before that.
func (cs *claimSet) wait(ctx context.Context, at queue.Position) error {
	if cs.request.try {
		return cs.giveUp(ctx, true)
	}
	waiting := ctx
	if cs.request.maxWait > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, cs.request.maxWait)
		defer cancel()
	}
	// After the caller's deadline, there is no time to tell a slow cluster from one that hangs. So a
	// last read begins early enough to have the whole request timeout.
	var lookAt time.Time
	if deadline, ok := ctx.Deadline(); ok {
		lookAt = deadline.Add(-cs.core.Conn.Timeout() * 3 / 2)
	}
	at, err := queue.Wait(waiting, cs.core.Conn, cs.entries, at, lookAt)
	switch {
	case err == nil && at.Ahead != nil: // that claim will never end
		return lockedBy(at.Ahead, 0)
	case err != nil && !errors.Is(err, queue.ErrClaimGone) && errors.Is(waiting.Err(), context.DeadlineExceeded):
		return cs.giveUp(ctx, !errors.Is(err, fencing.ErrUnavailable))
	}
	return err
}

// giveUp reads who holds the lock, and returns a *LockedError for a request that waits no longer. It returns
// nil if the claims have come to hold at the last moment, while ctx lasts.
//
// Once ctx has ended, there is little time for that read, and so short a silence proves no outage. behindClaim says
// that the request was waiting behind a claim, with no sign of an outage. The error then stays a *LockedError, without
// a name, unless no member can be reached, or the members say that they have no leader.
func (cs *claimSet) giveUp(ctx context.Context, behindClaim bool) error {
	c, ended := cs.core, conn.CallerErr(ctx)
	if ended != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(clientv3.WithRequireLeader(context.WithoutCancel(ctx)), withdrawTimeout)
		defer cancel()
	}
	locked := fmt.Errorf("%v: %w", cs.request, client.ErrLocked)
	first := 0 // in how many queues its own claim is the first
	for _, name := range cs.request.names {
		holder, ahead, err := cs.queue(name).Holder(ctx, c.Conn, cs.token())
		switch {
		case behindClaim && errors.Is(err, conn.ErrSilent):
			return fmt.Errorf("%w; gave up waiting: %w", locked, context.DeadlineExceeded)
		case ended != nil && err != nil:
			return fmt.Errorf("%w: %w", c.Conn.Unavailable(), ended)
		case err != nil:
			return err
		case holder == nil:
			continue
		}
		if holder.Token != cs.token() {
			locked = lockedBy(holder, ahead)
			break
		}
		first++
	}
	switch {
	case ended != nil:
		return fmt.Errorf("%w; gave up waiting: %w", locked, ended)
	case first == len(cs.request.names):
		return nil
	}
	return locked
}

// refuseIfLocked reads the queues before a try writes anything, so that a failed one does not cost
// every member a transaction. It returns a *LockedError if a new claim would have to wait in one of
// them, and otherwise the revision at which it has read them.
func (cs *claimSet) refuseIfLocked(ctx context.Context) (freeAt int64, err error) {
	c := cs.core
	var reads []clientv3.Op
	if err := c.Pending.Wait(ctx, cs.request.names...); err != nil { // a lock that this client has released must not look taken
		return 0, c.Conn.ReadError(ctx, "wait for an earlier write", err)
	}
	for _, name := range cs.request.names {
		reads = append(reads, cs.queue(name).Head())
	}
	resp, err := c.Conn.Read(ctx, "read its queue", conn.Txn{Then: reads})
	if err != nil {
		return 0, err
	}
	for i, name := range cs.request.names {
		q, head := cs.queue(name), resp.Responses[i].GetResponseRange()
		if holder := q.Predecessor(head.Kvs); holder != nil {
			return 0, lockedBy(holder, int(head.Count))
		}
	}
	return resp.Header.Revision, nil
}

// agreeOnLimit makes the request's limit that of its semaphore. It does nothing for a lock.
func (cs *claimSet) agreeOnLimit(ctx context.Context) error {
	q := cs.queue(cs.request.names[0])
	err := q.AgreeOnLimit(ctx, cs.core.Conn)
	cs.request.limit = q.Limit
	return err
}

func lockedBy(holder *keys.Claim, ahead int) error {
	e := &client.LockedError{Holder: *holder, Ahead: ahead}
	e.Holder.ClaimValue = holder.Abridged()
	return e
}

func checkTTL(ttl time.Duration) error {
	if ttl < client.MinTTL || ttl > client.MaxTTL {
		return fmt.Errorf("TTL %v: want %v to %v", ttl, client.MinTTL, client.MaxTTL)
	}
	return nil
}

func checkLimit(name string, limit int) error {
	if limit < 1 || limit > client.MaxLimit {
		return fmt.Errorf("semaphore %q: limit %d: want 1 to %d", name, limit, client.MaxLimit)
	}
	return nil
}
