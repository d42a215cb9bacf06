package client

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing/keys"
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
func (c *Client) SetSemaphoreLimit(ctx context.Context, name string, limit int) error {
	if err := cmp.Or(keys.CheckName(name), checkLimit(name, limit)); err != nil {
		return err
	}
	key, wake := c.space.Limit(name), c.space.Permits(name)+"limit" // putting and deleting this key makes every waiter read the queue
	for {
		found, err := ask(ctx, c, fmt.Sprintf("read the limit of semaphore %q", name), func(ctx context.Context) (*clientv3.GetResponse, error) { return c.etcd.Get(ctx, key) })
		if err != nil {
			return err
		}
		now := clientv3.Compare(clientv3.ModRevision(key), "=", one(found.Kvs).GetModRevision()) // a late copy must not undo a later change
		done, err := ask(ctx, c, fmt.Sprintf("set the limit of semaphore %q", name), func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.etcd.Txn(ctx).If(now).Then(
				clientv3.OpPut(key, strconv.Itoa(limit)), clientv3.OpPut(c.space.LimitSet(name), ""), clientv3.OpDelete(c.space.LimitAuto(name)),
				clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(wake, "")}, nil), clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete(wake)}, nil)).Commit()
		})
		if err != nil || done.Succeeded {
			return err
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
