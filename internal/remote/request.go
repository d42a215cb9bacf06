package remote

// The requests of a detached session. See detached.go for the rules.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/queue"
)

// lanes is how many request numbers a detached session remembers. More would let requests arrive further out of
// order, but each is a key of the lease, and with users, etcd checks the rights on all of these at each put.
const lanes = 128

// detachedTicket is the [ticket] of a request in a detached session, during one call.
type detachedTicket struct {
	claimSet
	asked   Request
	session detachedSession

	laneKey  string
	number   string // as the lane stores it: padded, so that values compare as bytes
	key      string // of the claim
	spareKey string // of the claim, if an earlier request has key

	claim holdClaim // as it was last read
	alone bool      // the claim is known to have been put into an empty queue
}

func newDetachedTicket(c *core.Core, asked Request) (*detachedTicket, error) {
	if asked.Number <= 0 {
		return nil, fmt.Errorf("request number %d: want more than zero", asked.Number)
	}
	s, err := parseDetached(c, asked.Session)
	if err != nil {
		return nil, err
	}
	lane := int(asked.Number % lanes)
	t := &detachedTicket{claimSet: claimSet{core: c, request: asked.request()}, asked: asked, session: s}
	t.laneKey = fmt.Sprintf("%s/%d", s.seal, lane)
	t.number = fmt.Sprintf("%016x", asked.Number)
	t.key = keys.ClaimIn(t.queue(asked.Name).Prefix(), int64(s.lease.ID), lane)
	t.spareKey = fmt.Sprintf("%s-%d", t.key, asked.Number)
	return t, nil
}

// acquireDetached is Acquire in a detached session.
func acquireDetached(ctx context.Context, c *core.Core, req Request) (Hold, error) {
	t, err := newDetachedTicket(c, req)
	if err != nil {
		return Hold{}, err
	}
	if err := acquire(ctx, t); err != nil {
		return Hold{}, err
	}
	return Hold{ID: t.holdID()}, nil
}

// cancelDetached is Cancel in a detached session.
func cancelDetached(ctx context.Context, c *core.Core, req Request) error {
	const op = "cancel the request"
	t, err := newDetachedTicket(c, req)
	if err != nil {
		return err
	}
	ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
	defer cancel()

	// While the lane names this request and a key, no other request can have put a claim there.
	release := t.session.txn(clientv3.OpDelete(t.key), touchSeal(t.session.seal))
	release.If = append(release.If, clientv3.Compare(clientv3.Value(t.laneKey), "=", t.laneValue(t.key)))
	resp, err := c.Conn.Write(ctx, op, release)
	switch {
	case err == nil && resp.Succeeded:
		return nil
	case err != nil && !errors.Is(err, rpctypes.ErrNoSpace):
		return err
	}

	// Read before raising the lane: a full store refuses that, and it is not needed once the request has arrived.
	state, err := t.send(ctx, c.Conn.Read, op)
	if err == nil && !state.used {
		state, err = t.send(ctx, c.Conn.Write, op, t.useNumber("", nil))
	}
	if err != nil {
		return err
	}
	if state.elsewhere {
		return fmt.Errorf("%w: request %d was not for %v: cancel it with the name, and the mode or limit, that it had",
			fencing.ErrInvalidName, req.Number, t.request)
	}
	return deleteClaim(ctx, c, t.queue(req.Name), state.claim)
}

// requestState is what is stored about a request, at one revision.
type requestState struct {
	claim     holdClaim // zero if there is none
	used      bool      // its lane has reached its number, so no claim can be put any more
	elsewhere bool      // its number was used for a claim in another queue
	keyTaken  bool      // some claim has the lane's key in this queue
	alone     bool      // its claim was put at this revision, and is the only one in the queue
}

// sender is [conn.Conn.Read] or [conn.Conn.Write].
type sender func(ctx context.Context, op string, txn conn.Txn) (*clientv3.TxnResponse, error)

// send applies writes, and returns the state of the request after them.
func (t *detachedTicket) send(ctx context.Context, send sender, op string, writes ...clientv3.Op) (requestState, error) {
	q := t.queue(t.asked.Name)
	resp, err := send(ctx, op, t.session.txn(append(writes,
		clientv3.OpGet(t.key),
		clientv3.OpGet(t.spareKey),
		clientv3.OpGet(t.laneKey),
		clientv3.OpGet(q.Prefix(), clientv3.WithPrefix(), clientv3.WithCountOnly()),
	)...))
	if err != nil {
		return requestState{}, err
	}
	if !resp.Succeeded {
		return requestState{}, errNoSession
	}
	resp.Responses = resp.Responses[len(writes):]
	state := requestState{keyTaken: queue.First(resp, 0) != nil, used: string(queue.First(resp, 2).GetValue()) > t.number}
	key, sameNumber := strings.CutPrefix(string(queue.First(resp, 2).GetValue()), t.laneValue(""))
	state.elsewhere = sameNumber && key != "" && !strings.HasPrefix(key, q.Prefix())
	for _, kv := range append(queue.Found(resp.Responses[0]), queue.Found(resp.Responses[1])...) {
		if claim := queue.Decode(q.Lock, kv); claim.Request == t.asked.Number {
			state.claim = holdClaim{claim, kv.ModRevision}
			state.alone = kv.CreateRevision == resp.Header.Revision && resp.Responses[3].GetResponseRange().Count == 1
		}
	}
	return state, nil
}

// laneValue returns what the lane stores once the request has put its claim under key, or was cancelled without one.
// It is above t.number, and below every higher number.
func (t *detachedTicket) laneValue(key string) string { return t.number + " " + key }

// useNumber raises the lane to the request's number and applies ops, if the lane is below it and the conditions hold.
func (t *detachedTicket) useNumber(key string, ifs []clientv3.Cmp, ops ...clientv3.Op) clientv3.Op {
	raise := clientv3.OpPut(t.laneKey, t.laneValue(key), clientv3.WithLease(t.session.lease.ID))
	// The compare is inverted, because any compare of a value fails for a lane that does not exist yet.
	used := clientv3.Compare(clientv3.Value(t.laneKey), ">", t.number)
	return clientv3.OpTxn([]clientv3.Cmp{used}, nil, []clientv3.Op{clientv3.OpTxn(ifs, append(ops, raise), nil)})
}

// enqueue puts the claim, or finds that of an earlier call with the same number.
func (t *detachedTicket) enqueue(ctx context.Context) (queue.Position, error) {
	c := t.core
	release, err := c.Conn.AcquireWrite(ctx, conn.NewWork)
	if err != nil {
		return queue.Position{}, c.Conn.ReadError(ctx, "put its claim", err)
	}
	defer release()
	if err := t.put(ctx); err != nil || t.alone {
		return queue.Position{}, err
	}
	return queue.Locate(ctx, c.Conn, t.entries, nil, 0)
}

// put sends one transaction, unless the lane's key is taken or the semaphore's limit changes meanwhile.
func (t *detachedTicket) put(ctx context.Context) error {
	c, req := t.core, t.asked
	value := c.ClaimValue(req.Labels)
	value.Owner = cmp.Or(req.Owner, value.Owner)
	value.Seal = t.session.sealAt
	value.Request = req.Number
	value.Tentative = t.request.try
	key := t.key
	for {
		t.request.limit = req.Limit
		if err := t.agreeOnLimit(ctx); err != nil {
			return err
		}
		q := t.queue(req.Name)
		ifs, put := q.Enqueue(key, value, t.session.lease.ID)
		write := func(ctx context.Context, op string, txn conn.Txn) (*clientv3.TxnResponse, error) {
			txn.Class = conn.NewWork
			return c.Conn.Write(ctx, op, txn)
		}
		state, err := t.send(ctx, write, "put its claim", t.useNumber(key, ifs, put))
		switch found := state.claim; {
		case err != nil:
			return err
		case found.Token != 0 && (q.Mode == keys.Permit || q.Mode == found.Mode):
			t.claim, t.alone = found, state.alone
			t.entries = []queue.Entry{{Queue: q, Key: found.Key, Token: found.Token}}
			return nil
		case state.used:
			return t.ended()
		case state.keyTaken:
			key = t.spareKey
		}
	}
}

// grant makes a tentative claim final, unless a duplicate of the request has deleted it.
func (t *detachedTicket) grant(ctx context.Context) (err error) {
	for t.claim.Tentative && !t.alone {
		final := t.claim
		final.Tentative = false
		t.claim, err = rewriteHold(ctx, t.core, "confirm its claim", t.claim, final.put(false, clientv3.WithIgnoreLease()))
		if err != nil {
			return err
		}
	}
	if t.claim.Token == 0 {
		return t.ended()
	}
	return nil
}

// withdraw deletes the claim of a try that was refused. It returns nil if a duplicate of the request has been
// granted the lock meanwhile. Any other claim stays, since the caller repeats or cancels its request.
func (t *detachedTicket) withdraw(ctx context.Context, failure error) error {
	c := t.core
	switch {
	case errors.Is(failure, queue.ErrClaimGone):
		if broken := c.FindBreak(ctx, t.entries...); broken != nil {
			return fmt.Errorf("%w: %w: %w", fencing.ErrNotHeld, failure, broken)
		}
		return cmp.Or(t.whyGone(ctx), t.ended())
	case errors.Is(failure, client.ErrLocked) && t.claim.Tentative:
		now, err := deleteIfUnchanged(context.WithoutCancel(ctx), c, t.queue(t.asked.Name), t.claim)
		switch {
		case err != nil:
			return err
		case now.Token != 0:
			return t.checkGranted(ctx)
		}
	case errors.Is(failure, client.ErrLocked): // a waiter does not watch its own claim, which may have been cancelled meanwhile
		return cmp.Or(t.whyGone(ctx), failure)
	case t.token() != 0 && conn.Transient(failure) && !errors.Is(failure, fencing.ErrUnavailable):
		return c.Conn.ReadError(ctx, "wait in the queue", failure)
	}
	return failure
}

// whyGone returns the error for a request whose claim, or whole session, is known to have ended, and otherwise nil.
func (t *detachedTicket) whyGone(ctx context.Context) error {
	state, err := t.send(ctx, t.core.Conn.Read, "read its claim")
	switch {
	case errors.Is(err, errNoSession):
		return err
	case err == nil && state.claim.Token == 0:
		return t.ended()
	}
	return nil
}

// checkGranted returns nil if a claim that somebody has made final holds. Any user of the queue may have rewritten it.
func (t *detachedTicket) checkGranted(ctx context.Context) error {
	at, err := queue.Locate(ctx, t.core.Conn, t.entries, nil, 0)
	if err != nil || at.Ahead != nil {
		return fmt.Errorf("%w: the claim was changed while it was withdrawn: repeat or cancel the request", fencing.ErrUnavailable)
	}
	return nil
}

// ended returns the error for a request that has no claim, and can never get one.
func (t *detachedTicket) ended() error {
	return fmt.Errorf("%w: request %d has ended, or was overtaken by a later one: acquire %v with a new number",
		fencing.ErrNotHeld, t.asked.Number, t.request)
}
