package wait

import (
	"context"
	"slices"
	"sync"
)

// KeyedSemaphore has one semaphore for each key, which exists only while it is in use. The zero value is ready to use.
//
// It makes callers take turns at a shared resource. Each caller acquires a key of its own first, so a burst of
// requests waits there. Other callers then wait behind at most one request for each permit of that key.
type KeyedSemaphore struct {
	mu    sync.Mutex
	byKey map[string]*semaphore
}

type semaphore struct {
	taken   chan struct{} // has an element for each permit that is taken
	callers int           // number of callers that have a permit or are waiting for one
}

// Limit names a key of a [KeyedSemaphore], and says how many permits it has.
type Limit struct {
	Key     string
	Permits int
}

// AcquireAll acquires a permit for each limit in order, and keeps them all until release is called.
// It fails only if ctx ends.
func (k *KeyedSemaphore) AcquireAll(ctx context.Context, limits ...Limit) (release func(), err error) {
	var releases []func()
	releaseAll := func() {
		for _, release := range slices.Backward(releases) {
			release()
		}
	}

	for _, l := range limits {
		release, err := k.Acquire(ctx, l.Key, l.Permits)
		if err != nil {
			releaseAll()
			return nil, err
		}
		releases = append(releases, release)
	}
	return releaseAll, nil
}

// Acquire waits for one of the key's permits, first come, first served. All callers with the same key
// must pass the same number of permits. Acquire fails only if ctx ends.
func (k *KeyedSemaphore) Acquire(ctx context.Context, key string, permits int) (release func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	k.mu.Lock()
	if k.byKey == nil {
		k.byKey = map[string]*semaphore{}
	}
	s := k.byKey[key]
	if s == nil {
		s = &semaphore{taken: make(chan struct{}, permits)}
		k.byKey[key] = s
	}
	s.callers++
	k.mu.Unlock()

	forget := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		s.callers--
		if s.callers == 0 {
			delete(k.byKey, key)
		}
	}

	select {
	case s.taken <- struct{}{}:
		return func() {
			<-s.taken
			forget()
		}, nil
	case <-ctx.Done():
		forget()
		return nil, ctx.Err()
	}
}
