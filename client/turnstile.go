package client

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// turnstiles let only one of a session's goroutines at a time compete for an exclusive lock. The others wait in
// memory, so a thousand goroutines cost the cluster one claim, and a handoff between two of them costs one
// commit. Each new claim goes to the end of the cluster's queue, so processes take turns.
//
// This is an optimization: without turnstiles, every goroutine would have a claim of its own.
type turnstiles struct {
	mu     sync.Mutex
	byLock map[string]*turnstile // a turnstile exists while it has users
}

// turnstile is a first-come, first-served mutex whose waiters can give up.
type turnstile struct {
	lock  string
	taken chan struct{} // full while a goroutine is past the turnstile
	users int           // that goroutine plus the waiters; guarded by turnstiles.mu

	claimed atomic.Bool // the goroutine past the turnstile has put its claim
}

// noteClaim records that the goroutine past the turnstile has put its claim. t may be nil.
func (t *turnstile) noteClaim() {
	if t != nil {
		t.claimed.Store(true)
	}
}

// hasClaim reports whether the goroutine past a lock's turnstile has put its claim, as opposed to still waiting
// for the cluster to answer.
func (all *turnstiles) hasClaim(lock string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	t := all.byLock[lock]
	return t != nil && t.claimed.Load()
}

// enter waits until no other goroutine has a claim on the request's lock, and returns the turnstile, which the
// caller must leave. It returns nil unless the request waits for a single exclusive lock. Election candidates
// and claims with a value also bypass the turnstile, because each of them must be visible to other clients.
func (all *turnstiles) enter(ctx context.Context, req request) (*turnstile, error) {
	isCandidate := keys.PurposeIn(req.claimant.Labels) == keys.Election
	if req.mode != keys.Exclusive || req.try || len(req.names) > 1 || isCandidate || req.value != nil {
		return nil, nil
	}

	all.mu.Lock()
	t := all.byLock[req.names[0]]
	if t == nil {
		t = &turnstile{lock: req.names[0], taken: make(chan struct{}, 1)}
		all.byLock[t.lock] = t
	}
	// sim:reached queue: goroutines share a turnstile; if t.users > 0
	t.users++
	all.mu.Unlock()

	select {
	case t.taken <- struct{}{}:
		return t, nil
	case <-ctx.Done():
		all.forget(t)
		return nil, ctx.Err()
	}
}

// leave lets the next goroutine pass. t may be nil.
func (all *turnstiles) leave(t *turnstile) {
	if t != nil {
		t.claimed.Store(false)
		<-t.taken
		all.forget(t)
	}
}

func (all *turnstiles) forget(t *turnstile) {
	all.mu.Lock()
	defer all.mu.Unlock()
	t.users--
	if t.users == 0 {
		delete(all.byLock, t.lock)
	}
}

// hasWaiters reports whether goroutines wait at a turnstile that the caller has passed. t may be nil.
func (all *turnstiles) hasWaiters(t *turnstile) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return t != nil && t.users > 1
}
