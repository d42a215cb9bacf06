package client

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing/keys"
)

// SemaphoreInfo describes a semaphore at one revision.
type SemaphoreInfo struct {
	Name     string
	Limit    int     // how many claims can hold at once; 0 if none is stored, as for a semaphore that is not in use
	Holders  []Claim // at most Limit, in order of arrival
	Waiters  []Claim // in the order in which they will get a permit
	Revision int64   // of the store when this was read
}

// InspectSemaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use.
func (c *Client) InspectSemaphore(ctx context.Context, name string) (SemaphoreInfo, error) {
	if err := keys.CheckName(name); err != nil {
		return SemaphoreInfo{}, err
	}
	permits, limit := clientv3.OpGet(c.space.Permits(name), clientv3.WithPrefix()), clientv3.OpGet(c.space.Limit(name))
	resp, err := ask(ctx, c, "read claims and limit", func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).Then(permits, limit).Commit()
	})
	if err != nil {
		return SemaphoreInfo{}, fmt.Errorf("inspect semaphore %q: %w", name, err)
	}
	info := SemaphoreInfo{Name: name, Revision: resp.Header.Revision}
	if found := one(kvs(resp, 1)); found != nil {
		if info.Limit, err = keys.ParseLimit(found.Value); err != nil {
			return info, fmt.Errorf("inspect semaphore %q: %w", name, err)
		}
	}
	var all []Claim
	for _, kv := range kvs(resp, 0) {
		all = append(all, claims.Read(name, kv))
	}
	queue.Sort(all)
	n := min(info.Limit, len(all))
	info.Holders, info.Waiters = all[:n:n], all[n:]
	return info, nil
}
