package core

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
)

// PendingWrites tracks the client's writes that may still be applied although their callers have moved on:
// releases, withdrawals, and writes that returned [fencing.ErrUncertain]. A read of a lock's records waits for
// them first, and so does checking whether the lock is free. That way a released lock does not look taken, and a write
// cannot land after the read that its caller makes to decide whether to retry it.
type PendingWrites struct {
	mu     sync.Mutex
	byLock map[string][]chan struct{} // each is closed once its write has been applied, or never will be
}

// Add records a write on the given locks. The caller must call done once the write has been applied,
// or never will be.
func (p *PendingWrites) Add(locks ...string) (done func()) {
	finished := make(chan struct{})
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, lock := range locks {
		p.byLock[lock] = append(p.byLock[lock], finished)
	}

	return func() {
		close(finished)
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, lock := range locks {
			p.byLock[lock] = slices.DeleteFunc(p.byLock[lock], func(other chan struct{}) bool { return other == finished })
			if len(p.byLock[lock]) == 0 {
				delete(p.byLock, lock)
			}
		}
	}
}

// Locks returns the locks under a prefix that have pending writes.
func (p *PendingWrites) Locks(prefix string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.byLock)), func(lock string) bool { return !strings.HasPrefix(lock, prefix) })
}

// Wait waits for the writes that are currently pending on the given locks, or returns ctx's error.
func (p *PendingWrites) Wait(ctx context.Context, locks ...string) error {
	var writes []chan struct{}
	p.mu.Lock()
	for _, lock := range locks {
		writes = append(writes, p.byLock[lock]...)
	}
	p.mu.Unlock()

	for _, finished := range writes {
		// sim:reached store: a read waits for a pending write
		select {
		case <-finished:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
