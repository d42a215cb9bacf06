package client

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Break takes a lock away from the client whose claim has this token. It deletes the
// claim. If the claim held the lock exclusively, the store's fence refuses the token from
// then on. The client notices the break within about a second.
//
// SQL, Redis, files and other resources do not learn of a break. They refuse the client
// as soon as the next holder has used them.
//
// In a full store, only holders can be broken.
//
// Break returns ErrNotHeld if no claim has the token, ErrUncertain or ErrUnavailable.
func (c *Client) Break(ctx context.Context, name string, token fencing.Token) error {
	if err := keys.CheckName(name); err != nil {
		return err
	}
	doing := fmt.Sprintf("break %q, token %v", name, token)
	if !token.Valid() {
		return fmt.Errorf("%s: %w: tokens are greater than zero", doing, ErrNotHeld)
	}
	return c.during(ctx, func(ctx context.Context) error { return c.breakClaim(ctx, doing, name, token) })
}

// breakClaim finds the claim and deletes it. If anything has changed in between, it tries
// again.
func (c *Client) breakClaim(ctx context.Context, doing, name string, token fencing.Token) error {
	ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	for {
		victim, err := c.findVictim(ctx, doing, name, token)
		if err != nil {
			return err
		}
		done, err := c.breakOnce(ctx, victim)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			return c.breakInFullStore(ctx, doing, victim, err)
		}
		if err != nil {
			return outcome.WriteError(ctx, doing, err, c.etcd.Endpoints())
		}
		if done { // otherwise the queue or the fence has changed: look again
			return nil
		}
	}
}

// breakInFullStore breaks a holder without a put. The fence stays open, but every operation also
// compares its claim. A waiter cannot be broken, since nothing would tell it; see breakOnce.
func (c *Client) breakInFullStore(ctx context.Context, doing string, v victim, full error) error {
	if v.ahead != nil {
		return outcome.WriteError(ctx, doing+": only holders can be broken now, and this claim waits", full, c.etcd.Endpoints())
	}
	// If the compare fails, the refused transaction is the one that filled the store, and was
	// applied; or the claim has just ended. It is gone either way.
	same := clientv3.Compare(clientv3.CreateRevision(v.claim.Key), "=", int64(v.claim.Token))
	if _, err := c.etcd.Txn(ctx).If(same).Then(clientv3.OpDelete(v.claim.Key)).Commit(); err != nil {
		return outcome.WriteError(ctx, doing, err, c.etcd.Endpoints())
	}
	return nil
}

// victim is a claim to be broken, and the state of its lock when it was found.
type victim struct {
	claim    Claim
	ahead    *Claim // the claim that it waits for; nil if it holds the lock
	fenceKey string // the lock's
	fence    *mvccpb.KeyValue
}

func (c *Client) findVictim(ctx context.Context, doing, name string, token fencing.Token) (victim, error) {
	v := victim{fenceKey: c.space.Fence(name)}
	q := claims.Queue{Lock: name, Kind: claims.Shared, Prefix: c.space.Queue(name)} // reads the whole queue up to the claim
	resp, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).Then(q.Upto(token), clientv3.OpGet(v.fenceKey)).Commit()
	})
	if err != nil {
		return v, outcome.ReadError(ctx, doing, err, c.etcd.Endpoints())
	}
	found := kvs(resp, 0)
	if one(found).GetCreateRevision() != int64(token) {
		return v, fmt.Errorf("%s: %w: no claim has this token; inspect the lock to see who holds it now", doing, ErrNotHeld)
	}
	v.claim, v.fence = claims.Read(name, found[0]), one(kvs(resp, 1))
	if v.claim.Exclusive() {
		q.Kind = claims.Exclusive
	}
	v.ahead = q.Awaits(found[1:])
	return v, nil
}

// breakOnce deletes the claim if nothing has changed since it was found. It closes the
// fence only if the claim is exclusive and holds the lock. Closing it above the token of
// a waiter or a shared holder would refuse the current holders, too.
//
// A waiter can take over without reading the queue; see handedOver. So breakOnce also puts
// the claim ahead again, unchanged: the waiter watches that one, and then reads the queue.
func (c *Client) breakOnce(ctx context.Context, v victim) (done bool, err error) {
	ifs := []clientv3.Cmp{
		clientv3.Compare(clientv3.CreateRevision(v.claim.Key), "=", int64(v.claim.Token)),
	}
	then := []clientv3.Op{clientv3.OpDelete(v.claim.Key)}
	closed := keys.Closed(v.claim.Token)
	switch {
	case v.ahead != nil:
		ifs = append(ifs, clientv3.Compare(clientv3.CreateRevision(v.ahead.Key), "=", int64(v.ahead.Token)))
		then = append(then, clientv3.OpPut(v.ahead.Key, "", clientv3.WithIgnoreValue(), clientv3.WithIgnoreLease()))
	case v.claim.Exclusive():
		ifs = append(ifs, clientv3.Compare(clientv3.ModRevision(v.fenceKey), "=", v.fence.GetModRevision()))
		if keys.FenceValue(v.fence.GetValue()) < closed {
			then = append(then, clientv3.OpPut(v.fenceKey, string(closed)))
		}
	}
	resp, err := c.etcd.Txn(ctx).If(ifs...).Then(then...).Commit()
	if err != nil {
		return false, err
	}
	return resp.Succeeded, nil
}
