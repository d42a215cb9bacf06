package client

// After a semaphore's limit was lowered, a claim's place in the queue no longer tells whether it holds: a permit
// that was granted before is kept. Grants leave no mark, but holders are always the oldest claims, so one token
// describes them: that of the last claim that held when the limit was changed. It is the value of
// [keys.Space.LimitSet].
//
// The transaction that changes the limit cannot compute that token, so it leaves the value empty. The token follows
// from the store as it was just before, and a second transaction records it before that revision is compacted.
// Until then, readers compute it in the same way.

import (
	"context"
	"errors"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/internal/conn"
	"github.com/fencelock/fencelock/client/internal/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// lastGranted returns the token up to which a semaphore's claims hold whatever its limit is, or 0. set is the
// semaphore's [keys.Space.LimitSet], or nil if there is none.
func (c *Client) lastGranted(ctx context.Context, name string, set *mvccpb.KeyValue) (fencing.Token, error) {
	if set == nil {
		return 0, nil
	}
	if len(set.Value) > 0 {
		recorded, _ := strconv.ParseInt(string(set.Value), 10, 64) // a value that is no number grants nothing
		return fencing.Token(min(recorded, set.ModRevision)), nil
	}
	last, err := c.lastHolderAt(ctx, name, set.ModRevision-1)
	if errors.Is(err, rpctypes.ErrCompacted) {
		// Whoever changed the limit has died halfway. A waiter is never given its sequencer, so
		// it does less harm to count the waiters of that time as holders than to stop a holder.
		return fencing.Token(set.ModRevision), nil
	}
	return last, err
}

// lastHolderAt returns the token up to which a semaphore's claims held at a past revision.
func (c *Client) lastHolderAt(ctx context.Context, name string, revision int64) (fencing.Token, error) {
	const op = "read the holders before the limit was changed"
	then := clientv3.WithRev(revision)
	resp, err := c.conn.Read(ctx, op, conn.Txn{Then: []clientv3.Op{
		clientv3.OpGet(c.space.Limit(name), then),
		clientv3.OpGet(c.space.LimitSet(name), then),
	}})
	if err != nil {
		return 0, err
	}
	last, err := c.lastGranted(ctx, name, first(resp, 1))
	if err != nil {
		return 0, err
	}
	q := c.queue(name, keys.Permit)
	if q.Limit, err = keys.ParseLimit(first(resp, 0).GetValue()); err != nil { // without a limit, no permit is granted
		return last, nil
	}
	resp, err = c.conn.Read(ctx, op, conn.Txn{Then: []clientv3.Op{q.Head(then, clientv3.WithKeysOnly())}})
	if err != nil {
		return 0, err
	}
	for _, holder := range queue.Found(resp.Responses[0]) {
		last = max(last, fencing.Token(holder.CreateRevision))
	}
	return last, nil
}

func (c *Client) readLimitSet(ctx context.Context, name string) (*mvccpb.KeyValue, error) {
	resp, err := c.conn.Read(ctx, "read the change of the limit", conn.Txn{Then: []clientv3.Op{clientv3.OpGet(c.space.LimitSet(name))}})
	if err != nil {
		return nil, err
	}
	return first(resp, 0), nil
}

// readLastGranted returns the current result of [Client.lastGranted].
func (c *Client) readLastGranted(ctx context.Context, name string) (fencing.Token, error) {
	set, err := c.readLimitSet(ctx, name)
	if err != nil {
		return 0, err
	}
	return c.lastGranted(ctx, name, set)
}

// recordLastGranted completes a change of the limit. If another change comes first, its caller completes both.
func (c *Client) recordLastGranted(ctx context.Context, name string) error {
	set, err := c.readLimitSet(ctx, name)
	if err != nil || set == nil || len(set.Value) > 0 {
		return err
	}
	last, err := c.lastGranted(ctx, name, set)
	if err != nil {
		return err
	}
	key := string(set.Key)
	_, err = c.conn.Write(ctx, "record the holders", conn.Txn{
		If:   []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", set.ModRevision)},
		Then: []clientv3.Op{clientv3.OpPut(key, strconv.FormatInt(int64(last), 10))},
	})
	return err
}
