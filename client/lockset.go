package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/keys"
)

// MaxLocks is the highest number of locks that LockAll can take.
const MaxLocks = 100

// LockSet is the handle of several locks that are held together. Their claims were put at
// one revision, so they have the same token. If one lock is lost, all are.
type LockSet struct {
	*handle
	kvs map[string]*kv.KV
}

// LockAll takes several locks together, and waits for them until ctx ends. Their claims
// enter all queues at once, so callers that hold no other locks cannot deadlock.
// Duplicate names count once, and there can be at most MaxLocks. The errors are those of
// [Client.Lock].
func (l locker) LockAll(ctx context.Context, names ...string) (*LockSet, error) {
	return l.lockAll(ctx, names, false)
}

// TryLockAll takes several locks together if all of them are free. The errors are those
// of [Client.TryLock].
func (l locker) TryLockAll(ctx context.Context, names ...string) (*LockSet, error) {
	return l.lockAll(ctx, names, true)
}

func (l locker) lockAll(ctx context.Context, names []string, try bool) (*LockSet, error) {
	sorted := slices.Compact(slices.Sorted(slices.Values(names)))
	if len(sorted) == 0 || len(sorted) > MaxLocks {
		return nil, fmt.Errorf("lock %d names together: want 1 to %d", len(sorted), MaxLocks)
	}
	h, err := l.lock(ctx, request{names: sorted, mode: keys.Exclusive, try: try})
	if err != nil {
		return nil, err
	}
	set := &LockSet{handle: h, kvs: map[string]*kv.KV{}}
	for _, e := range h.ticket.entries {
		set.kvs[e.Lock] = h.records(e)
	}
	return set, nil
}

// Names returns the names of the locks, sorted.
func (l *LockSet) Names() []string { return slices.Clone(l.ticket.request.names) }

// Token returns the fencing token, which is the same for all of the locks.
func (l *LockSet) Token() fencing.Token { return l.ticket.token() }

// Sequencer returns the name and token of one of the locks. For any other name, it
// returns the zero Sequencer, which every fence refuses.
func (l *LockSet) Sequencer(name string) fencing.Sequencer {
	if l.kvs[name] == nil {
		return fencing.Sequencer{}
	}
	return fencing.Sequencer{Lock: name, Token: l.Token()}
}

// KV returns the records behind one of the locks, or nil for any other name. Every call
// with the same name returns the same handle.
func (l *LockSet) KV(name string) *kv.KV { return l.kvs[name] }

// UpdateAll changes the records of some of the set's locks in one commit, or not at all. It is
// [Client.UpdateAll] for a holder, and has the same limits. The locks stay held. If they have ended, its
// errors are those of [kv.KV].
func (l *LockSet) UpdateAll(ctx context.Context, names []string, fn func(ctx context.Context, txs *Txs) error) error {
	var set kv.Set
	for _, name := range names {
		if l.kvs[name] == nil {
			return fmt.Errorf("update %q: %w: it is not among the %v that are held", name, ErrInvalidName, l.ticket.request)
		}
		set = append(set, l.kvs[name])
	}
	return set.Update(ctx, func(txs *Txs) error { return fn(kv.NewContext(ctx, txs), txs) })
}
