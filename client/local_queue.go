package client

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// localQueues let only one of a session's goroutines at a time compete for an exclusive lock. The others wait in
// memory, so a thousand goroutines cost the cluster one claim, and a handoff between two of them costs one
// commit. Each new claim goes to the end of the cluster's queue, so processes take turns.
//
// This is an optimization: without local queues, every goroutine would have a claim of its own.
type localQueues struct {
	mu     sync.Mutex
	byLock map[string]*localQueue // a local queue exists while it has users
}

// localQueue is the queue in memory for one lock: a first-come, first-served mutex whose waiters can give up. Only the
// goroutine at its head may put a claim.
type localQueue struct {
	lock  string
	taken chan struct{} // full while a goroutine is at the head of the queue
	users int           // that goroutine plus the waiters; guarded by localQueues.mu

	lookups singleflight.Group // lets waiters that time out share one read of the lock's holder

	mu       sync.Mutex
	claimed  bool      // the goroutine at the head has put its claim
	released time.Time // when the previous claim was released; zero if there was none
}

// noteClaim records that the goroutine at the head has put its claim. q may be nil.
func (q *localQueue) noteClaim() {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.claimed = true
}

// noteRelease records that the goroutine at the head has released its claim, if it had one.
func (q *localQueue) noteRelease() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.claimed {
		q.claimed = false
		q.released = time.Now()
	}
}

// claimedSince reports whether the head of the queue has had a claim at some time after since. q may be nil.
func (q *localQueue) claimedSince(since time.Time) bool {
	if q == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.claimed || q.released.After(since)
}

// everClaimed reports whether any goroutine has put a claim since the local queue was created. q may be nil.
func (q *localQueue) everClaimed() bool { return q.claimedSince(time.Time{}) }

// enter waits until the caller is at the head of the lock's local queue, and returns that queue. The caller must then
// call leave. If ctx ends first, enter returns ctx's error. It still returns the queue, so that the caller can find out
// what it was waiting for, but the caller must not call leave.
//
// Only requests that wait for an exclusive lock use a local queue; for the others, enter returns nil at once. It also
// does so for election candidates and claims with a value, because each of them must be visible to other clients.
func (all *localQueues) enter(ctx context.Context, req request) (*localQueue, error) {
	isCandidate := keys.PurposeIn(req.claimant.Labels) == keys.Election
	if req.mode != keys.Exclusive || req.try || isCandidate || req.value != nil {
		return nil, nil
	}

	all.mu.Lock()
	q := all.byLock[req.name]
	if q == nil {
		q = &localQueue{lock: req.name, taken: make(chan struct{}, 1)}
		all.byLock[q.lock] = q
	}
	// sim:reached queue: goroutines share a local queue; if q.users > 0
	q.users++
	all.mu.Unlock()

	select {
	case q.taken <- struct{}{}:
		return q, nil
	case <-ctx.Done():
		all.forget(q)
		return q, ctx.Err()
	}
}

// leave makes the next goroutine the head of the queue. q may be nil.
func (all *localQueues) leave(q *localQueue) {
	if q != nil {
		q.noteRelease()
		<-q.taken
		all.forget(q)
	}
}

func (all *localQueues) forget(q *localQueue) {
	all.mu.Lock()
	defer all.mu.Unlock()
	q.users--
	if q.users == 0 {
		delete(all.byLock, q.lock)
	}
}

// isWanted reports whether a goroutine is in the lock's local queue.
func (all *localQueues) isWanted(lock string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.byLock[lock] != nil
}

// hasWaiters reports whether goroutines wait behind the caller, who is at the head of q. q may be nil.
func (all *localQueues) hasWaiters(q *localQueue) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return q != nil && q.users > 1
}
