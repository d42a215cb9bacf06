package client

// How a ticket waits for its turn, and how it learns who is in its way. Nothing here writes a claim.

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/queue"
)

// wait returns nil when the claims hold, and a *LockedError if the request's time is up before that.
func (t *ticket) wait(ctx context.Context, at queue.Position) error {
	if t.request.try {
		return t.giveUp(ctx, true)
	}
	waiting := ctx
	if t.request.maxWait > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, t.request.maxWait)
		defer cancel()
	}
	// After the caller's deadline, there is no time to tell a slow cluster from one that hangs. So a
	// last read begins early enough to have the whole request timeout.
	var lookAt time.Time
	if deadline, ok := ctx.Deadline(); ok {
		lookAt = deadline.Add(-t.session.client.core.Conn.Timeout() * 3 / 2)
	}
	at, err := queue.Wait(waiting, t.session.client.core.Conn, t.entries, at, lookAt)
	switch {
	case err == nil && at.Ahead != nil: // that claim will never end
		return lockedBy(t.queue(at.Ahead.Lock), at.Ahead, 0)
	case err != nil && !errors.Is(err, queue.ErrClaimGone) && errors.Is(waiting.Err(), context.DeadlineExceeded):
		return t.giveUp(ctx, !errors.Is(err, ErrUnavailable))
	}
	return err
}

// giveUp reads who holds the lock, and returns a *LockedError for a request that waits no longer. It returns
// nil if the claims have come to hold at the last moment, while ctx lasts.
//
// Once ctx has ended, there is little time for that read, and so short a silence proves no outage. behindClaim says
// that the request was waiting behind a claim, with no sign of an outage. The error then stays a *LockedError, without
// a name, unless no member can be reached, or the members say that they have no leader.
func (t *ticket) giveUp(ctx context.Context, behindClaim bool) error {
	c, ended := t.session.client, conn.CallerErr(ctx)
	if ended != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(clientv3.WithRequireLeader(context.WithoutCancel(ctx)), withdrawTimeout)
		defer cancel()
	}
	unnamed := &LockedError{what: t.request.String()}
	if len(t.request.names) > 1 {
		unnamed.what = "one of the " + unnamed.what
	}
	var locked error = unnamed
	first := 0 // in how many queues its own claim is the first
	for _, name := range t.request.names {
		holder, ahead, err := t.queue(name).Holder(ctx, c.core.Conn, t.token())
		switch {
		case behindClaim && errors.Is(err, conn.ErrSilent):
			unnamed.unconfirmed = true
			return fmt.Errorf("%w; gave up waiting: %w", locked, context.DeadlineExceeded)
		case ended != nil && err != nil:
			return fmt.Errorf("%w: %w", c.core.Conn.Unavailable(), ended)
		case err != nil:
			return err
		case holder == nil:
			continue
		}
		if holder.Token != t.token() {
			locked = lockedBy(t.queue(name), holder, ahead)
			break
		}
		first++
	}
	switch {
	case ended != nil:
		return fmt.Errorf("%w; gave up waiting: %w", locked, ended)
	case first == len(t.request.names):
		return nil
	}
	return locked
}

// refuseIfLocked reads the queues before a try writes anything, so that a failed one does not cost
// every member a transaction. It returns a *LockedError if a new claim would have to wait in one of
// them, and otherwise the revision at which it has read them.
func (t *ticket) refuseIfLocked(ctx context.Context) (freeAt int64, err error) {
	c := t.session.client
	var reads []clientv3.Op
	if err := c.core.Pending.Wait(ctx, t.request.names...); err != nil { // a lock that this client has released must not look taken
		return 0, c.core.Conn.ReadError(ctx, "wait for an earlier write", err)
	}
	for _, name := range t.request.names {
		reads = append(reads, t.queue(name).Head())
	}
	resp, err := c.core.Conn.Read(ctx, "read its queue", conn.Txn{Then: reads})
	if err != nil {
		return 0, err
	}
	for i, name := range t.request.names {
		q, head := t.queue(name), resp.Responses[i].GetResponseRange()
		if holder := q.Predecessor(head.Kvs); holder != nil {
			return 0, lockedBy(q, holder, int(head.Count))
		}
	}
	return resp.Header.Revision, nil
}

// agreeOnLimit makes the request's limit that of its semaphore. It does nothing for a lock.
func (t *ticket) agreeOnLimit(ctx context.Context) error {
	q := t.queue(t.request.names[0])
	err := q.AgreeOnLimit(ctx, t.session.client.core.Conn)
	t.request.limit = q.Limit
	return err
}
