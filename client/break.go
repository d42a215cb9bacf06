package client

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/internal/conn"
	"github.com/fencelock/fencelock/client/internal/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// Break takes a lock away from the client whose claim has this token. It deletes the
// claim. If the claim held the lock exclusively, the store's fence refuses the token from
// then on. The client notices the break within a second.
//
// SQL, Redis, files and other resources do not learn of a break. They refuse the client
// as soon as the next holder has used them.
//
// A waiter that is broken finds out when the claim ahead of it ends, and otherwise within 20 s.
//
// Break returns ErrNotHeld if no claim has the token, ErrUncertain or ErrUnavailable.
func (c *Client) Break(ctx context.Context, name string, token fencing.Token, reason string) error {
	return c.breakClaim(ctx, c.queue(name, keys.Exclusive), token, reason)
}

// BreakPermit is like [Client.Break], for a claim on a semaphore. No fence knows about permits.
func (c *Client) BreakPermit(ctx context.Context, name string, token fencing.Token, reason string) error {
	return c.breakClaim(ctx, c.queue(name, keys.Permit), token, reason)
}

func (c *Client) breakClaim(ctx context.Context, q queue.Queue, token fencing.Token, reason string) error {
	if err := keys.CheckBreakReason(reason); err != nil {
		return err
	}
	if err := keys.CheckName(q.Lock); err != nil {
		return err
	}
	op := fmt.Sprintf("break %q, token %v", q.Lock, token)
	if !token.Valid() {
		return fmt.Errorf("%s: %w: tokens are greater than zero", op, ErrNotHeld)
	}
	return c.whileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.conn.WithTimeout(ctx)
		defer cancel()
		for {
			if done, err := c.breakOnce(ctx, op, q, token); done || err != nil {
				return err
			}
		}
	})
}

// breakOnce finds a claim and deletes it. It returns false if anything has changed in between.
//
// It closes the fence only if the claim is exclusive and holds the lock. Closing it above the token
// of a waiter or a shared holder would refuse the current holders, too.
func (c *Client) breakOnce(ctx context.Context, op string, q queue.Queue, token fencing.Token) (done bool, err error) {
	fenceKey := c.space.Fence(q.Lock)
	resp, err := c.conn.Read(ctx, op, conn.Txn{Then: []clientv3.Op{q.Tail(token), clientv3.OpGet(fenceKey)}})
	if err != nil {
		return false, err
	}
	if first(resp, 0).GetCreateRevision() != int64(token) {
		return false, fmt.Errorf("%s: %w: no claim has this token; inspect the lock to see who holds it now", op, ErrNotHeld)
	}
	claim, fence := queue.Decode(q.Lock, first(resp, 0)), first(resp, 1)

	ifs := []clientv3.Cmp{queue.Entry{Key: claim.Key, Token: token}.Present()}
	then := []clientv3.Op{clientv3.OpDelete(claim.Key)}
	switch ahead := q.Predecessor(queue.Found(resp.Responses[0])[1:]); {
	case q.Mode == keys.Permit, !claim.Exclusive():
	case ahead != nil: // it must still wait when it is deleted
		ifs = append(ifs, queue.Entry{Key: ahead.Key, Token: ahead.Token}.Present())
	default:
		ifs = append(ifs, clientv3.Compare(clientv3.ModRevision(fenceKey), "=", fence.GetModRevision()))
		if closed := keys.Closed(token); keys.FenceValue(fence.GetValue()) < closed {
			then = append(then, clientv3.OpPut(fenceKey, string(closed)))
		}
	}

	// It is not hedged: a duplicate that came first would look as if somebody else had ended the claim.
	resp, err = c.conn.Etcd.Txn(ctx).If(ifs...).Then(then...).Commit()
	if errors.Is(err, rpctypes.ErrNoSpace) {
		// A full store refuses the put. The fence stays open, but every operation also compares its
		// claim. If this compare fails, the refused transaction is the one that filled the store, and
		// was applied; or the claim has just ended. It is gone either way.
		if _, err = c.conn.Etcd.Txn(ctx).If(ifs[0]).Then(then[0]).Commit(); err == nil {
			return true, nil
		}
	}
	if err != nil {
		return false, c.conn.WriteError(ctx, op, err)
	}
	return resp.Succeeded, nil
}
