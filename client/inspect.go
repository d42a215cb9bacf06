package client

import (
	"context"
	"iter"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/inspect"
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
	Revision int64   // of the store when this was read

	// Fence is the highest token that the store's fence for this lock has admitted, or 0
	// if there is none yet. Inspect sets it, List does not.
	Fence fencing.Token

	// FenceClosed reports that the fence also refuses the token in Fence. This happens after a break, a restore,
	// or an Update that did not need to take the lock.
	FenceClosed bool
}

// lockInfoOf returns what applies to a lock. The engine has one type for locks, semaphores and jobs, with claims as they are stored.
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
	Revision int64   // of the store when this was read
}

func semaphoreInfoOf(info inspect.Queue) SemaphoreInfo {
	return SemaphoreInfo{
		Name:     info.Name,
		Permits:  info.Limit,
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

// ListSemaphores is like [Client.List] for semaphores. It yields them sorted by name.
func (c *Client) ListSemaphores(ctx context.Context, prefix string) iter.Seq2[SemaphoreInfo, error] {
	return func(yield func(SemaphoreInfo, error) bool) {
		all, err := inspect.Semaphores(ctx, c.core, prefix)
		if err != nil {
			yield(SemaphoreInfo{}, err)
			return
		}
		for _, info := range all {
			if !yield(semaphoreInfoOf(info), nil) {
				return
			}
		}
	}
}

// OldestToken returns the lowest token that any lock in this namespace has or can still be granted. That is the
// token of the oldest holder or waiter or, if there is none, the next token to be issued. From then on, only
// holders that have lost their locks can present a lower token to a fence. OldestToken reads all locks.
func (c *Client) OldestToken(ctx context.Context) (fencing.Token, error) {
	return inspect.OldestToken(ctx, c.core)
}
