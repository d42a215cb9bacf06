package client

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// MaxLimit is the highest limit of a semaphore. Waiters read as many claims as the limit
// allows.
const MaxLimit = keys.MaxLimit

// Semaphore lets a limited number of claims hold at once. They do not exclude each other,
// so they have no fencing tokens.
type Semaphore struct {
	take  acquireFunc
	name  string
	limit int
}

// Permit is the handle of one of a semaphore's permits.
type Permit struct{ *handle }

// Semaphore returns the semaphore with this name. It sends no request. The first caller
// of Acquire sets the limit. Later callers must pass the same one, unless it was changed
// with [Client.SetSemaphoreLimit]. Unless it was, the members forget the limit when they
// find the semaphore without holders, and the next caller sets it again.
func (c *Client) Semaphore(name string, limit int) *Semaphore {
	return &Semaphore{take: c.acquire, name: name, limit: limit}
}

// Semaphore is like [Client.Semaphore], but uses this session.
func (s *Session) Semaphore(name string, limit int) *Semaphore {
	return &Semaphore{take: s.acquire, name: name, limit: limit}
}

// Acquire waits for a permit until ctx ends. Permits are granted first come, first
// served. The errors are those of [Client.Lock]. Acquire also fails if the semaphore has
// a different limit.
func (s *Semaphore) Acquire(ctx context.Context) (*Permit, error) { return s.acquire(ctx, false) }

// TryAcquire takes a permit if one is free. The errors are those of [Client.TryLock].
func (s *Semaphore) TryAcquire(ctx context.Context) (*Permit, error) { return s.acquire(ctx, true) }

func (s *Semaphore) acquire(ctx context.Context, try bool) (*Permit, error) {
	if err := checkLimit(s.name, s.limit); err != nil {
		return nil, err
	}
	held, err := s.take(ctx, goal{names: []string{s.name}, kind: claims.Permit, limit: s.limit, try: try})
	if err != nil {
		return nil, err
	}
	return &Permit{handle: held}, nil
}

// Release releases the permit, as [Lock.Unlock] releases a lock.
func (p *Permit) Release(context.Context) error {
	return p.unlock(fmt.Sprintf("release permit of %q", p.claims[0].Lock))
}

// SetSemaphoreLimit changes how many permits a semaphore has, for all its users. From
// then on, the limit that a program passes is ignored. A higher limit applies at once.
// With a lower one, nobody loses a permit: the number falls as permits are released.
// After ErrUncertain, call it again: that keeps the earlier change from being applied later.
func (c *Client) SetSemaphoreLimit(ctx context.Context, name string, limit int) error {
	if err := cmp.Or(keys.CheckName(name), checkLimit(name, limit)); err != nil {
		return err
	}
	return c.during(ctx, func(ctx context.Context) error { return c.setLimit(ctx, name, strconv.Itoa(limit)) })
}

// setLimit puts a limit on condition that it has not changed since it was read, so that a
// late duplicate cannot undo a later change.
func (c *Client) setLimit(ctx context.Context, name, limit string) error {
	ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	doing := fmt.Sprintf("set the limit of semaphore %q", name)
	key, set := c.space.Limit(name), c.space.LimitSet(name)
	wake := c.space.Permits(name) + "limit" // putting and deleting this key makes every waiter read the queue
	change := []clientv3.Op{
		clientv3.OpPut(key, limit),
		clientv3.OpPut(set, ""),
		clientv3.OpDelete(c.space.LimitAuto(name)),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(wake, "")}, nil),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete(wake)}, nil),
	}
	found, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.GetResponse, error) { return c.etcd.Get(ctx, key) })
	if err != nil {
		return outcome.ReadError(ctx, doing, err, c.etcd.Endpoints())
	}
	for last := one(found.Kvs); ; {
		unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", last.GetModRevision())
		resp, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.etcd.Txn(ctx).If(unchanged).Then(change...).Else(clientv3.OpGet(key), clientv3.OpGet(set)).Commit()
		})
		if err != nil {
			return outcome.WriteError(ctx, doing, err, c.etcd.Endpoints())
		}
		if resp.Succeeded {
			return nil
		}
		last = one(kvs(resp, 0))
		if string(last.GetValue()) == limit && one(kvs(resp, 1)) != nil { // a duplicate came first
			return nil
		}
	}
}

func checkLimit(name string, limit int) error {
	if limit < 1 || limit > MaxLimit {
		return fmt.Errorf("semaphore %q: limit %d: want 1 to %d", name, limit, MaxLimit)
	}
	return nil
}

// agreeOnLimit finds out why no claim could be put on a semaphore, and uses the
// semaphore's limit from then on.
func (a *acquisition) agreeOnLimit(ctx context.Context) (err error) {
	c := a.session.client
	a.goal.limit, err = claims.AgreeOnLimit(ctx, c.etcd, c.members, c.space, a.goal.names[0], a.goal.limit)
	return err
}
