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

// ErrWrongPermits means that a semaphore does not have the number of permits that the caller expects.
var ErrWrongPermits = errors.New("wrong limit")

// hasLimit returns a compare that holds while the semaphore's limit is q.Permits.
func (q Queue) hasLimit() clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(q.Space.Limit(q.Lock)), "=", strconv.Itoa(q.Permits))
}

// AgreeOnPermits stores q.Permits in the semaphore's limit key, and does nothing for a lock. While the semaphore has
// claims, its limit cannot change, so a different one is refused. If q.Permits is 0, it is set to the stored limit.
func (q *Queue) AgreeOnPermits(ctx context.Context, c *conn.Conn) error {
	if q.Mode != keys.Permit {
		return nil
	}

	// A transaction that may write costs a commit, even if it does not. So the first one only reads.
	const op = "agree on the limit"
	key := q.Space.Limit(q.Lock)
	read := []clientv3.Op{clientv3.OpGet(key)}
	resp, err := c.Read(ctx, op, conn.Txn{Then: read})
	if err != nil {
		return err
	}
	found := First(resp, 0)
	if found == nil && q.Permits == 0 {
		return nil
	}

	wanted := strconv.Itoa(q.Permits)
	for inUse := false; !inUse && q.Permits > 0 && string(found.GetValue()) != wanted; {
		// Comparing the revision keeps a late duplicate from undoing a later change.
		expected := found.GetModRevision()
		ifs := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", expected)}
		if found != nil {
			ifs = append(ifs, clientv3.Compare(clientv3.CreateRevision(q.Prefix()), "=", 0).WithPrefix())
		}
		resp, err := c.Read(ctx, op, conn.Txn{If: ifs, Then: []clientv3.Op{clientv3.OpPut(key, wanted)}, Else: read})
		if err != nil || resp.Succeeded {
			return err
		}

		found = First(resp, 0)
		inUse = found.GetModRevision() == expected
	}

	stored, err := keys.ParseLimit(found.GetValue())
	if err != nil {
		return fmt.Errorf("%w: %w", ErrWrongPermits, err)
	}
	if q.Permits > 0 && q.Permits != stored {
		return fmt.Errorf("%w: it is %d, not %d, and cannot change while anyone holds or waits for a permit",
			ErrWrongPermits, stored, q.Permits)
	}
	q.Permits = stored
	return nil
}
