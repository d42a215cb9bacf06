package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// MaxLocks is the highest number of locks that LockAll can take.
const MaxLocks = 100

// Locks is the handle of several locks that are held together. Their claims were put at
// one revision, so they have the same token. If one lock is lost, all are.
type Locks struct {
	*handle
	names []string // sorted
	kvs   map[string]*kv.KV
}

// LockAll takes several locks together, and waits for them until ctx ends. Their claims
// enter all queues at once, so callers that hold no other locks cannot deadlock.
// Duplicate names count once, and there can be at most MaxLocks. The errors are those of
// [Client.Lock].
func (c *Client) LockAll(ctx context.Context, names ...string) (*Locks, error) {
	return acquireAll(ctx, c.acquire, names, false)
}

// TryLockAll takes several locks together if all of them are free. The errors are those
// of [Client.TryLock].
func (c *Client) TryLockAll(ctx context.Context, names ...string) (*Locks, error) {
	return acquireAll(ctx, c.acquire, names, true)
}

// LockAll is like [Client.LockAll], but uses this session.
func (s *Session) LockAll(ctx context.Context, names ...string) (*Locks, error) {
	return acquireAll(ctx, s.acquire, names, false)
}

// TryLockAll is like [Client.TryLockAll], but uses this session.
func (s *Session) TryLockAll(ctx context.Context, names ...string) (*Locks, error) {
	return acquireAll(ctx, s.acquire, names, true)
}

func acquireAll(ctx context.Context, acquire acquireFunc, names []string, try bool) (*Locks, error) {
	sorted := slices.Compact(slices.Sorted(slices.Values(names)))
	if len(sorted) == 0 || len(sorted) > MaxLocks {
		return nil, fmt.Errorf("lock %d names together: want 1 to %d", len(sorted), MaxLocks)
	}
	held, err := acquire(ctx, goal{names: sorted, try: try})
	if err != nil {
		return nil, err
	}
	l := &Locks{handle: held, names: sorted, kvs: map[string]*kv.KV{}}
	for i, name := range sorted {
		l.kvs[name] = held.live(i)
	}
	return l, nil
}

// Names returns the names of the locks, sorted.
func (l *Locks) Names() []string { return slices.Clone(l.names) }

// Token returns the fencing token, which is the same for all of the locks.
func (l *Locks) Token() fencing.Token { return l.claims[0].token }

// Sequencer returns the name and token of one of the locks. For any other name, it
// returns the zero Sequencer, which every fence refuses.
func (l *Locks) Sequencer(name string) fencing.Sequencer {
	if l.kvs[name] == nil {
		return fencing.Sequencer{}
	}
	return fencing.Sequencer{Lock: name, Token: l.Token()}
}

// KV returns the records behind one of the locks, or nil for any other name. Every call
// with the same name returns the same handle.
func (l *Locks) KV(name string) *kv.KV { return l.kvs[name] }

// Unlock releases all of the locks, as [Lock.Unlock] does.
func (l *Locks) Unlock(context.Context) error {
	return l.unlock("unlock " + l.goal.what())
}
