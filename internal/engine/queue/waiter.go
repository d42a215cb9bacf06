package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// ErrLocked means that a request did not acquire its lock.
var ErrLocked = errors.New("locked")

// lastLookTimeout is how long a request whose context has ended may take to look up the holder.
const lastLookTimeout = 250 * time.Millisecond

// Refusal says what is known about why a request did not acquire its lock.
type Refusal struct {
	Queues      []Queue     // the queue that is taken or, if Holder is nil, all of the request's queues
	Holder      *keys.Claim // nil if it could not be read in time, or has left since
	Ahead       int         // how many claims were ahead of the request; 0 if they were not counted
	Unconfirmed bool        // the cluster did not answer in time when the request gave up
}

// Waiter is a local or remote request that waits for its turn in some queues. It only reads.
type Waiter struct {
	Conn    *conn.Conn
	Queues  []Queue
	Entries []Entry // its claim in each of them; none if it has put none yet

	// Refuse returns the caller's error for a Refusal. The error must match [ErrLocked].
	Refuse func(Refusal) error
}

// Wait returns nil when the claims hold, starting from a position that the caller has read. It gives up if
// ctx times out first, or if maxWait is not 0 and elapses.
func (w Waiter) Wait(ctx context.Context, at Position, maxWait time.Duration) error {
	waiting := ctx
	if maxWait > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, maxWait)
		defer cancel()
	}
	// After the caller's deadline, there is no time to tell a slow cluster from a hung one. So a final read
	// starts early enough to get the full request timeout.
	var lookAt time.Time
	if deadline, ok := ctx.Deadline(); ok {
		lookAt = deadline.Add(-w.Conn.Timeout() * 3 / 2)
	}
	at, err := Wait(waiting, w.Conn, w.Entries, at, lookAt)
	switch {
	case err == nil && at.Ahead != nil: // that claim will never end
		i := slices.IndexFunc(w.Queues, func(q Queue) bool { return q.Lock == at.Ahead.Lock })
		return w.refuse(w.Queues[i], at.Ahead, 0)
	case err != nil && !errors.Is(err, ErrClaimGone) && errors.Is(waiting.Err(), context.DeadlineExceeded):
		return w.GiveUp(ctx, !errors.Is(err, fencing.ErrUnavailable))
	}
	return err
}

// GiveUp reads who holds the lock, and refuses a request that has stopped waiting. It returns nil if the
// claims were granted at the last moment and ctx has not ended.
//
// Once ctx has ended, that read gets little time, and such a short timeout does not indicate an outage. behindClaim
// means that the request was waiting behind a claim, with no sign of an outage. If the read then times out, the request
// is refused without naming a holder, unless no member is reachable or the members report that they have no leader.
func (w Waiter) GiveUp(ctx context.Context, behindClaim bool) error {
	ended := conn.CallerErr(ctx)
	if ended != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(clientv3.WithRequireLeader(context.WithoutCancel(ctx)), lastLookTimeout)
		defer cancel()
	}
	var token fencing.Token
	if len(w.Entries) > 0 {
		token = w.Entries[0].Token
	}
	locked := w.Refuse(Refusal{Queues: w.Queues})
	first := 0 // the number of queues in which the request's own claim is first
	for _, q := range w.Queues {
		holder, ahead, err := q.Holder(ctx, w.Conn, token)
		switch {
		case behindClaim && errors.Is(err, conn.ErrSilent):
			unconfirmed := w.Refuse(Refusal{Queues: w.Queues, Unconfirmed: true})
			return fmt.Errorf("%w; gave up waiting: %w", unconfirmed, context.DeadlineExceeded)
		case ended != nil && err != nil:
			return fmt.Errorf("%w: %w", w.Conn.Unavailable(), ended)
		case err != nil:
			return err
		case holder == nil:
			continue
		}
		if holder.Token != token {
			locked = w.refuse(q, holder, ahead)
			break
		}
		first++
	}
	switch {
	case ended != nil:
		return fmt.Errorf("%w; gave up waiting: %w", locked, ended)
	case first == len(w.Queues):
		return nil
	}
	return locked
}

// RefuseIfTaken refuses a non-blocking request if a new claim would have to wait, given what [Queue.Head] read for each
// queue. Such a request reads before it writes, so that a failure does not cost every member a transaction.
func (w Waiter) RefuseIfTaken(heads []*pb.ResponseOp) error {
	for i, q := range w.Queues {
		head := heads[i].GetResponseRange()
		if holder := q.Predecessor(head.Kvs); holder != nil {
			return w.refuse(q, holder, int(head.Count))
		}
	}
	return nil
}

func (w Waiter) refuse(q Queue, holder *keys.Claim, ahead int) error {
	return w.Refuse(Refusal{Queues: []Queue{q}, Holder: holder, Ahead: ahead})
}
