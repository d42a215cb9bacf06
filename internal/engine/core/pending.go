package core

import (
	"context"
	"slices"
	"sync"
)

// Pending tracks the client's writes that may still be applied although their callers have moved on:
// releases, withdrawals, and writes that returned [fencing.ErrUncertain]. Every read on a lock waits for them
// first. That way a released lock does not look taken, and a write cannot land after the read that its caller
// makes to decide whether to retry it.
type Pending struct {
	mu     sync.Mutex
	byLock map[string][]chan struct{} // each is closed when its write is decided
}

// Add records a write on the given locks. The caller must call decided once the write has been applied,
// or never will be.
func (p *Pending) Add(locks ...string) (decided func()) {
	done := make(chan struct{})
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, lock := range locks {
		p.byLock[lock] = append(p.byLock[lock], done)
	}

	return func() {
		close(done)
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, lock := range locks {
			p.byLock[lock] = slices.DeleteFunc(p.byLock[lock], func(other chan struct{}) bool { return other == done })
			if len(p.byLock[lock]) == 0 {
				delete(p.byLock, lock)
			}
		}
	}
}

// Wait waits for the writes that are currently pending on the given locks, or returns ctx's error.
func (p *Pending) Wait(ctx context.Context, locks ...string) error {
	var writes []chan struct{}
	p.mu.Lock()
	for _, lock := range locks {
		writes = append(writes, p.byLock[lock]...)
	}
	p.mu.Unlock()

	for _, done := range writes {
		// sim:reached store: a read waits for a pending write
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
