package client

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxLimit is the highest limit of a semaphore. Waiters read as many claims as the limit
// allows.
const MaxLimit = keys.MaxLimit

// Semaphore lets a limited number of claims hold at once. They do not exclude each other,
// so they have no fencing tokens.
type Semaphore struct {
	locker locker
	name   string
	limit  int
}

// Semaphore returns the semaphore with this name. It sends no request. The first caller
// of Acquire sets the limit. Later callers must pass the same one, unless it was changed
// with [Client.SetSemaphoreLimit]. A limit that was not set in that way is discarded when the members
// find the semaphore without holders, and the next caller sets it again.
func (l locker) Semaphore(name string, limit int) *Semaphore {
	return &Semaphore{locker: l, name: name, limit: limit}
}

// Acquire waits for a permit until ctx ends. Permits are granted first come, first
// served. The errors are those of [Client.Lock], and [ErrWrongLimit] if the
// semaphore has a different limit. Unlock gives the permit back.
func (s *Semaphore) Acquire(ctx context.Context) (*Lock, error) {
	return s.locker.Acquire(ctx, Request{Names: []string{s.name}, Mode: Permit, Limit: s.limit})
}

// TryAcquire takes a permit if one is free. The errors are those of [Client.TryLock].
func (s *Semaphore) TryAcquire(ctx context.Context) (*Lock, error) {
	return s.locker.Acquire(ctx, Request{Names: []string{s.name}, Mode: Permit, Limit: s.limit, Try: true})
}

// SetSemaphoreLimit changes how many permits a semaphore has, for all its users. From
// then on, the limit that a program passes is ignored. A higher limit applies at once.
// With a lower one, nobody loses a permit: the number falls as permits are released.
// After ErrUncertain, call it again: that keeps the earlier change from being applied later.
func (c *Client) SetSemaphoreLimit(ctx context.Context, name string, limit int) error {
	if err := cmp.Or(fencing.CheckName(name), checkLimit(name, limit)); err != nil {
		return err
	}
	return c.core.WhileOpen(ctx, func(ctx context.Context) error {
		if err := c.setLimit(ctx, name, strconv.Itoa(limit)); err != nil {
			return err
		}
		if err := c.core.Queue(name, keys.Permit).RecordLastGranted(ctx, c.core.Conn); err != nil {
			return fmt.Errorf("%w: the limit of semaphore %q was set, but its holders were not recorded: set it again: %v",
				ErrUncertain, name, err)
		}
		return nil
	})
}

// setLimit puts a limit on condition that it has not changed since it was read, so that a
// late duplicate cannot undo a later change.
func (c *Client) setLimit(ctx context.Context, name, limit string) error {
	op := fmt.Sprintf("set the limit of semaphore %q", name)
	key, set := c.core.Space.Limit(name), c.core.Space.LimitSet(name)
	wake := c.core.Queue(name, keys.Permit).WakeKey()
	change := []clientv3.Op{
		clientv3.OpPut(key, limit),
		clientv3.OpPut(set, ""),
		clientv3.OpDelete(c.core.Space.LimitAuto(name)),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(wake, "")}, nil),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete(wake)}, nil),
	}
	reads := []clientv3.Op{clientv3.OpGet(key), clientv3.OpGet(set)}
	resp, err := c.core.Conn.Read(ctx, op, conn.Txn{Then: reads})
	for err == nil {
		unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", queue.First(resp, 0).GetModRevision())
		resp, err = c.core.Conn.Write(ctx, op, conn.Txn{If: []clientv3.Cmp{unchanged}, Then: change, Else: reads})
		if err != nil || resp.Succeeded {
			return err
		}
		if string(queue.First(resp, 0).GetValue()) == limit && queue.First(resp, 1) != nil { // a duplicate came first
			return nil
		}
	}
	return err
}

func checkLimit(name string, limit int) error {
	if limit < 1 || limit > MaxLimit {
		return fmt.Errorf("semaphore %q: %w %d: want 1 to %d", name, ErrWrongLimit, limit, MaxLimit)
	}
	return nil
}
