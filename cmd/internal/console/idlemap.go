package console

import (
	"sync"
	"time"
)

// idleTimeout is how long an idleMap keeps a value after its last use.
const idleTimeout = time.Minute

// idleMap holds values for as long as they are used. The zero value is empty. It is safe for concurrent use.
type idleMap[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]*idleEntry[V]
}

type idleEntry[V any] struct {
	value V
	idle  *time.Timer // drops the entry
}

// get returns the value for a key, after creating it if there is none, and resets its idle timer.
func (m *idleMap[K, V]) get(key K, create func() V) V {
	m.mu.Lock()
	defer m.mu.Unlock()

	if known := m.entries[key]; known != nil && known.idle.Stop() {
		known.idle.Reset(idleTimeout)
		return known.value
	}

	created := &idleEntry[V]{value: create()}
	created.idle = time.AfterFunc(idleTimeout, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.entries[key] == created {
			delete(m.entries, key)
		}
	})

	if m.entries == nil {
		m.entries = map[K]*idleEntry[V]{}
	}
	m.entries[key] = created
	return created.value
}

// values returns all values, in no particular order. It does not count as a use.
func (m *idleMap[K, V]) values() []V {
	m.mu.Lock()
	defer m.mu.Unlock()

	var all []V
	for _, entry := range m.entries {
		all = append(all, entry.value)
	}
	return all
}
