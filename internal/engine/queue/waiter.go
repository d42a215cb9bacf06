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

// lastLookTimeout is how long a request whose context has ended takes to name the holder.
const lastLookTimeout = 250 * time.Millisecond

// Refusal says what is known about why a request did not acquire its lock.
type Refusal struct {
	Queues      []Queue     // the one that is taken or, without a Holder, all those of the request
	Holder      *keys.Claim // nil if it could not be read in time, or has left since
	Ahead       int         // how many claims were ahead of the request; 0 if they were not counted
	Unconfirmed bool        // the cluster did not answer in time when the request gave up
}

// Waiter is a request that wants its turn in some queues: that of a process, or a remote one. It only reads.
type Waiter struct {
	Conn    *conn.Conn
	Queues  []Queue
	Entries []Entry // its claim in each of them; none if it has put none yet

	// Refuse returns the caller's error for a Refusal. That must match [ErrLocked].
	Refuse func(Refusal) error
}

// Wait returns nil when the claims hold, starting from a position that the caller has read. If ctx times out before
// that, or maxWait passes unless it is 0, it gives up.
func (w Waiter) Wait(ctx context.Context, at Position, maxWait time.Duration) error {
	waiting := ctx
	if maxWait > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, maxWait)
		defer cancel()
	}
	// After the caller's deadline, there is no time to tell a slow cluster from one that hangs. So a
	// last read begins early enough to have the whole request timeout.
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

// GiveUp reads who holds the lock, and refuses a request that waits no longer. It returns nil if the claims
// have come to hold at the last moment, while ctx lasts.
//
// Once ctx has ended, there is little time for that read, and such a short timeout does not indicate an outage.
// behindClaim says that the request was waiting behind a claim, with no sign of an outage. It is then refused
// without a holder's name, unless no member can be reached, or the members say that they have no leader.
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
	first := 0 // in how many queues its own claim is the first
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

// RefuseIfTaken refuses a try if a new claim would have to wait, given what [Queue.Head] has read for each queue.
// A try looks before it writes, so that a failed one does not cost every member a transaction.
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
