package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Claim is an entry in the queue of a lock or semaphore, with its owner, token, labels and value. See [fencing.Claim].
type Claim = fencing.Claim

func claimsOf(stored []keys.Claim) (claims []Claim) {
	for _, c := range stored {
		claims = append(claims, c.Public())
	}
	return claims
}

// LockInfo describes a lock at one revision. Its claims are meant for display: owners and labels longer than
// 1 KiB are truncated, and labels or a value larger than 4 KiB are omitted.
type LockInfo struct {
	Name     string
	Holders  []Claim // one, or several if they share the lock; none if it is free
	Waiters  []Claim // in the order in which they will get the lock
	Revision int64   // the store's revision when the lock was read

	// Fence is the highest token that the store's fence for this lock has admitted, or 0
	// if there is none yet. Inspect sets it, List does not.
	Fence fencing.Token

	// FenceClosed reports that the fence also refuses the token in Fence. This happens after a break, a restore,
	// or an Update that did not need to take the lock.
	FenceClosed bool
}

// lockInfoOf extracts the fields that apply to a lock. The engine uses one type for locks, semaphores and jobs, with claims
// in their stored form.
func lockInfoOf(info inspect.Queue) LockInfo {
	return LockInfo{
		Name:        info.Name,
		Holders:     claimsOf(info.Holders),
		Waiters:     claimsOf(info.Waiters),
		Revision:    info.Revision,
		Fence:       info.Fence,
		FenceClosed: info.FenceClosed,
	}
}

// Inspect returns a lock's holders, waiters and fence. A lock without claims is free, which is not an error. If
// the stored fence is invalid, Inspect returns an error along with the rest of the information.
func (c *Client) Inspect(ctx context.Context, name string) (LockInfo, error) {
	info, err := inspect.Lock(ctx, c.core, name)
	return lockInfoOf(info), err
}

// List yields the locks that have claims and whose names begin with prefix, in the order
// of their keys, all at one revision. If it fails, it yields an error and stops.
func (c *Client) List(ctx context.Context, prefix string) iter.Seq2[LockInfo, error] {
	return func(yield func(LockInfo, error) bool) {
		for info, err := range inspect.Locks(ctx, c.core, prefix) {
			if !yield(lockInfoOf(info), err) {
				return
			}
		}
	}
}

// SemaphoreInfo describes a semaphore at one revision. Its claims are shortened, as in [LockInfo].
type SemaphoreInfo struct {
	Name     string
	Permits  int     // how many claims can hold at once; 0 if none is stored, or if it is not valid
	Holders  []Claim // in order of arrival
	Waiters  []Claim // in the order in which they will get a permit
	Revision int64   // the store's revision when the semaphore was read
}

func semaphoreInfoOf(info inspect.Queue) SemaphoreInfo {
	return SemaphoreInfo{
		Name:     info.Name,
		Permits:  info.Permits,
		Holders:  claimsOf(info.Holders),
		Waiters:  claimsOf(info.Waiters),
		Revision: info.Revision,
	}
}

// InspectSemaphore returns who holds a semaphore's permits and who waits for one. It is
// not an error if the semaphore is not in use.
func (c *Client) InspectSemaphore(ctx context.Context, name string) (SemaphoreInfo, error) {
	info, err := inspect.Semaphore(ctx, c.core, name)
	return semaphoreInfoOf(info), err
}

// OldestToken returns the lowest token that any lock in this namespace has or can still be granted. That is the
// token of the oldest holder or waiter or, if there is none, the next token to be issued. From then on, only
// holders that have lost their locks can present a lower token to a fence. OldestToken reads all locks.
func (c *Client) OldestToken(ctx context.Context) (fencing.Token, error) {
	return inspect.OldestToken(ctx, c.core)
}

// Holders returns the claims that hold a lock, oldest first, or none if the lock is free. The result may be out
// of date by the time it arrives. Unlike Inspect, Holders does not read the waiters behind an exclusive holder,
// and returns that holder's value in full.
func (c *Client) Holders(ctx context.Context, name string) ([]Claim, error) {
	if err := fencing.CheckName(name); err != nil {
		return nil, err
	}

	holders, err := core.WhileOpen(ctx, c.core, func(ctx context.Context) ([]Claim, error) { return c.readHolders(ctx, name) })
	if err != nil {
		return nil, fmt.Errorf("holders of %q: %w", name, conn.ExplainDenial(err, name))
	}
	return holders, nil
}

func (c *Client) readHolders(ctx context.Context, name string) ([]Claim, error) {
	oldest, _, err := c.core.Queue(name, keys.Exclusive).Holder(ctx, c.core.Conn, 0)
	switch {
	case err != nil || oldest == nil:
		return nil, err
	case oldest.Exclusive():
		return []Claim{oldest.Public()}, nil
	}

	info, err := c.Inspect(ctx, name)
	return info.Holders, err
}

// WatchHolders yields the result of [Client.Holders] immediately and again whenever it changes, until ctx ends
// or the loop exits. It may skip short-lived holders, but always yields the latest ones. It waits out outages,
// and also works with plain etcd. On failure, it yields an error and stops. The error is ctx's error, ErrClosed,
// a refusal by the cluster, or a TLS handshake failure if the client has never connected.
func (c *Client) WatchHolders(ctx context.Context, name string) iter.Seq2[[]Claim, error] {
	return func(yield func([]Claim, error) bool) {
		if err := fencing.CheckName(name); err != nil {
			yield(nil, err)
			return
		}

		ctx, cancel := core.WithCancelOn(ctx, c.core.Context())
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
				yield(nil, fmt.Errorf("watch the holders of %q: %w", name, conn.ExplainDenial(c.core.OrClosed(err), name)))
				return
			}

			if first || !sameClaims(holders, last) {
				first = false
				last = holders
				if !yield(slices.Clone(holders), nil) {
					return
				}
			}
		}
	}
}

// nextHolders waits until a lock's holders differ from last.
func (c *Client) nextHolders(ctx context.Context, name string, last []Claim) ([]Claim, error) {
	key, option := c.core.Space.Queue(name), clientv3.WithPrefix()
	if len(last) == 1 && last[0].Mode == ModeExclusive { // the holder can change only when this claim is deleted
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
