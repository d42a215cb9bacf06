package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Holders returns the claims that hold a lock, the oldest first, or none if it is free. They may have changed
// when the answer arrives. Unlike Inspect, it does not read the waiters behind an exclusive holder, and does not shorten
// that holder's value.
func (c *Client) Holders(ctx context.Context, name string) ([]Claim, error) {
	if err := fencing.CheckName(name); err != nil {
		return nil, err
	}
	holders, err := core.WhileOpen(ctx, c.core, func(ctx context.Context) ([]Claim, error) { return c.readHolders(ctx, name) })
	if err != nil {
		return nil, fmt.Errorf("holders of %q: %w", name, err)
	}
	return holders, nil
}

func (c *Client) readHolders(ctx context.Context, name string) ([]Claim, error) {
	oldest, _, err := c.core.Queue(name, keys.Exclusive).Holder(ctx, c.core.Conn, 0)
	switch {
	case err != nil || oldest == nil:
		return nil, err
	case oldest.Exclusive():
		return []Claim{claimOf(*oldest)}, nil
	}
	info, err := c.Inspect(ctx, name)
	return info.Holders, err
}

// WatchHolders yields what [Client.Holders] returns, at once and then whenever it changes, until ctx ends or the
// loop exits. It may skip holders that are soon replaced, but not the latest ones. It waits out outages, and works
// on a plain etcd, too. If it fails, it yields an error and stops: that of ctx, ErrClosed, the cluster's refusal,
// or a failed TLS handshake of a client that has never been connected.
func (c *Client) WatchHolders(ctx context.Context, name string) iter.Seq2[[]Claim, error] {
	return func(yield func([]Claim, error) bool) {
		if err := fencing.CheckName(name); err != nil {
			yield(nil, err)
			return
		}
		ctx, cancel := core.Until(ctx, c.core.Context())
		defer cancel()
		var last []Claim
		var backoff wait.Backoff
		for first := true; ; {
			holders, err := c.readHolders(ctx, name)
			if err == nil && !first && sameClaims(holders, last) {
				holders, err = c.nextHolders(ctx, name, last)
			}
			if errors.Is(err, ErrUnavailable) && !c.core.Conn.HandshakeFailed() && backoff.Sleep(ctx) {
				continue
			}
			if err = cmp.Or(ctx.Err(), err); err != nil {
				yield(nil, fmt.Errorf("watch the holders of %q: %w", name, c.core.OrClosed(err)))
				return
			}
			if first || !sameClaims(holders, last) {
				first, last = false, holders
				if !yield(slices.Clone(holders), nil) {
					return
				}
			}
		}
	}
}

// nextHolders waits until a lock's holders are no longer the same.
func (c *Client) nextHolders(ctx context.Context, name string, last []Claim) ([]Claim, error) {
	key, option := c.core.Space.Queue(name), clientv3.WithPrefix()
	if len(last) == 1 && last[0].Mode == Exclusive { // nothing but its end can change who holds
		key, option = last[0].Key, clientv3.WithFilterPut()
	}
	watched := conn.Watched{Keys: []string{key}, Options: []clientv3.OpOption{option}, Poll: queue.PollInterval}
	holders := last
	err := c.core.Conn.WaitForChange(ctx, watched, func(int64) (changed bool, err error) {
		holders, err = c.readHolders(ctx, name)
		return err == nil && !sameClaims(holders, last), err
	})
	return holders, err
}

func sameClaims(a, b []Claim) bool {
	return slices.EqualFunc(a, b, func(a, b Claim) bool { return a.Token == b.Token })
}

// FreeLocks returns those of the locks that nobody holds or waits for, in the order of names. It needs one
// request for every 100 names. A lock may be taken by the time the answer arrives, so follow it with TryLock.
func (c *Client) FreeLocks(ctx context.Context, names []string) ([]string, error) {
	for _, name := range names {
		if err := fencing.CheckName(name); err != nil {
			return nil, err
		}
	}
	return core.WhileOpen(ctx, c.core, func(ctx context.Context) ([]string, error) { return c.freeLocks(ctx, names) })
}

// WaitForFreeLocks is like [Client.FreeLocks], but waits until at least one of the locks is free, also while the cluster is
// unavailable. It watches them without joining their queues, so it is in nobody's way, and others may come first.
// If ctx ends, the error matches ctx.Err, and after a timeout also ErrLocked or ErrUnavailable.
func (c *Client) WaitForFreeLocks(ctx context.Context, names []string) ([]string, error) {
	if len(names) == 0 {
		return nil, errors.New("wait for any of 0 locks: want at least one name")
	}
	var failure error // why it waits
	var backoff wait.Backoff
	for {
		free, err := c.FreeLocks(ctx, names)
		if err == nil && len(free) == 0 {
			failure = &LockedError{what: "each of the locks"}
			free, err = core.WhileOpen(ctx, c.core, func(ctx context.Context) ([]string, error) { return c.nextFreeLocks(ctx, names) })
		}
		switch {
		case len(free) > 0:
			return free, nil
		case ctx.Err() != nil:
			return nil, withCause(cmp.Or(failure, err), ctx.Err())
		case errors.Is(err, ErrUnavailable) && !c.core.Conn.HandshakeFailed():
			failure = err
			backoff.Sleep(ctx)
		case err != nil:
			return nil, err
		}
	}
}

// maxWatchedQueues is how many queues are watched one by one, if there is a choice.
const maxWatchedQueues = 8

// nextFreeLocks waits until some of the locks are free. It returns none if its watch has ended.
//
// Each watch costs a round trip, so many queues share one on their common prefix, if the user may read all of that.
func (c *Client) nextFreeLocks(ctx context.Context, names []string) (free []string, _ error) {
	var queues []string
	for _, name := range names {
		queues = append(queues, c.core.Space.Queue(name))
	}
	watched := conn.Watched{
		Keys:    queues,
		Options: []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithFilterPut()},
		Poll:    queue.PollInterval,
	}
	if len(queues) > maxWatchedQueues {
		prefix := commonPrefix(queues)
		if c.core.Conn.CheckRead(ctx, keys.PrefixRange(prefix)) == nil {
			watched.Keys = []string{prefix}
			watched.Matters = func(key []byte) bool {
				claim := string(key)
				return slices.ContainsFunc(queues, func(q string) bool { return strings.HasPrefix(claim, q) })
			}
		}
	}
	err := c.core.Conn.WaitForChange(ctx, watched, func(int64) (found bool, err error) {
		free, err = c.freeLocks(ctx, names)
		return len(free) > 0, err
	})
	return free, err
}

func commonPrefix(all []string) string {
	prefix := all[0]
	for _, s := range all {
		for !strings.HasPrefix(s, prefix) {
			prefix = prefix[:len(prefix)-1]
		}
	}
	return prefix
}

func (c *Client) freeLocks(ctx context.Context, names []string) (free []string, _ error) {
	ctx, cancel := c.core.Conn.WithTimeout(ctx)
	defer cancel()
	if err := c.core.Pending.Wait(ctx, names...); err != nil { // a lock that this client has released must not look taken
		return nil, c.core.Conn.ReadError(ctx, "wait for an earlier write", err)
	}
	for some := range slices.Chunk(names, MaxLocks) {
		var reads []clientv3.Op
		for _, name := range some {
			reads = append(reads, clientv3.OpGet(c.core.Space.Queue(name), clientv3.WithPrefix(), clientv3.WithCountOnly()))
		}
		resp, err := c.core.Conn.Read(ctx, "read their queues", conn.Txn{Then: reads})
		if err != nil {
			return nil, err
		}
		for i, name := range some {
			if resp.Responses[i].GetResponseRange().Count == 0 {
				free = append(free, name)
			}
		}
	}
	return free, nil
}
