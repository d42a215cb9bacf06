package queue

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// ErrWrongLimit means that a semaphore's limit is not the one that the caller expects.
var ErrWrongLimit = errors.New("wrong limit")

// WakeKey returns the key whose deletion makes every waiter of a semaphore read its queue and its limit.
func (q Queue) WakeKey() string { return q.Prefix() + "limit" }

// hasLimit returns a compare that holds while the semaphore's limit is q.Limit.
func (q Queue) hasLimit() clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(q.Space.Limit(q.Lock)), "=", strconv.Itoa(q.Limit))
}

// AgreeOnLimit sets q.Limit to the limit of the semaphore, and does nothing for a lock. The first
// caller stores its own. Later ones must have the same, or 0, unless it was changed for everybody.
func (q *Queue) AgreeOnLimit(ctx context.Context, c *conn.Conn) error {
	if q.Mode != keys.Permit {
		return nil
	}
	key := q.Space.Limit(q.Lock)
	txn := conn.Txn{
		If:   []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)},
		Else: []clientv3.Op{clientv3.OpGet(key), clientv3.OpGet(q.Space.LimitSet(q.Lock))},
	}
	if q.Limit > 0 {
		txn.Then = []clientv3.Op{clientv3.OpPut(key, strconv.Itoa(q.Limit)), clientv3.OpPut(q.Space.LimitAuto(q.Lock), "")}
	}
	resp, err := c.Read(ctx, "agree on the limit", txn)
	if err != nil || resp.Succeeded {
		return err
	}
	stored, err := keys.ParseLimit(Found(resp.Responses[0])[0].Value)
	if err != nil {
		return fmt.Errorf("%w: the stored one is not a number from 1 to %d: set one with fencelock semaphore --limit", ErrWrongLimit, keys.MaxLimit)
	}
	if setForAll := len(Found(resp.Responses[1])) > 0; q.Limit > 0 && q.Limit != stored && !setForAll {
		return fmt.Errorf("%w: it is %d, not %d: all users must pass the same limit; SetSemaphoreLimit changes it for everyone",
			ErrWrongLimit, stored, q.Limit)
	}
	q.Limit = stored
	return nil
}
