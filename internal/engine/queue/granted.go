package queue

// After a semaphore's limit was lowered, a claim's place in the queue no longer tells whether it holds: a permit
// that was granted before is kept. Grants leave no mark, but holders are always the oldest claims, so one token
// describes them: that of the last claim that held when the limit was changed. It is the value of
// [keys.Space.LimitSet].
//
// The transaction that changes the limit cannot compute that token, so it leaves the value empty. The token follows
// from the store as it was just before, and a second transaction records it before that revision is compacted.
// Until then, readers compute it in the same way. If the change was abandoned halfway and the revision is gone,
// only the limit counts: any guess could let waiters in.

import (
	"context"
	"errors"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// LastGranted returns the token up to which a semaphore's claims hold whatever its limit is, or 0. set is the
// semaphore's [keys.Space.LimitSet], or nil if there is none.
func (q Queue) LastGranted(ctx context.Context, c *conn.Conn, set *mvccpb.KeyValue) (fencing.Token, error) {
	if set == nil {
		return 0, nil
	}
	if len(set.Value) > 0 {
		return keys.ParseLastGranted(set.Value, set.ModRevision), nil
	}
	last, err := q.lastHolderAt(ctx, c, set.ModRevision-1)
	if errors.Is(err, rpctypes.ErrCompacted) {
		return 0, nil
	}
	return last, err
}

// lastHolderAt returns the token up to which a semaphore's claims held at a past revision.
func (q Queue) lastHolderAt(ctx context.Context, c *conn.Conn, revision int64) (fencing.Token, error) {
	const op = "read the holders before the limit was changed"
	then := clientv3.WithRev(revision)
	resp, err := c.Read(ctx, op, conn.Txn{Then: []clientv3.Op{
		clientv3.OpGet(q.Space.Limit(q.Lock), then),
		clientv3.OpGet(q.Space.LimitSet(q.Lock), then),
	}})
	if err != nil {
		return 0, err
	}
	last, err := q.LastGranted(ctx, c, single(resp.Responses[1]))
	if err != nil {
		return 0, err
	}
	q.Limit, err = keys.ParseLimit(single(resp.Responses[0]).GetValue())
	if err != nil { // without a limit, no permit is granted
		return last, nil
	}
	resp, err = c.Read(ctx, op, conn.Txn{Then: []clientv3.Op{q.Head(then, clientv3.WithKeysOnly())}})
	if err != nil {
		return 0, err
	}
	for _, holder := range Found(resp.Responses[0]) {
		last = max(last, fencing.Token(holder.CreateRevision))
	}
	return last, nil
}

func (q Queue) readLimitSet(ctx context.Context, c *conn.Conn) (*mvccpb.KeyValue, error) {
	resp, err := c.Read(ctx, "read the change of the limit", conn.Txn{Then: []clientv3.Op{clientv3.OpGet(q.Space.LimitSet(q.Lock))}})
	if err != nil {
		return nil, err
	}
	return single(resp.Responses[0]), nil
}

// ReadLastGranted returns the current result of [Queue.LastGranted].
func (q Queue) ReadLastGranted(ctx context.Context, c *conn.Conn) (fencing.Token, error) {
	set, err := q.readLimitSet(ctx, c)
	if err != nil {
		return 0, err
	}
	return q.LastGranted(ctx, c, set)
}

// RecordLastGranted completes a change of the limit. If another change comes first, its caller completes both.
func (q Queue) RecordLastGranted(ctx context.Context, c *conn.Conn) error {
	set, err := q.readLimitSet(ctx, c)
	if err != nil || set == nil || len(set.Value) > 0 {
		return err
	}
	last, err := q.LastGranted(ctx, c, set)
	if err != nil {
		return err
	}
	key := string(set.Key)
	_, err = c.Write(ctx, "record the holders", conn.Txn{
		If:   []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", set.ModRevision)},
		Then: []clientv3.Op{clientv3.OpPut(key, strconv.FormatInt(int64(last), 10))},
	})
	return err
}

// single returns the key that an operation has read, or nil.
func single(op *pb.ResponseOp) *mvccpb.KeyValue {
	if found := Found(op); len(found) > 0 {
		return found[0]
	}
	return nil
}
