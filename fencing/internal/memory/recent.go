package memory

// Holders is the minimum number of holders that a process remembers. At most twice as many are
// kept, at about 200 bytes each.
const Holders = 50_000

// Recent is a map that keeps at least the Size most recently set entries, and at most twice as
// many. It is not safe for concurrent use.
type Recent[K comparable, V any] struct {
	Size int

	newer, older map[K]V // two generations
}

// Get returns the value of key, or the zero value.
func (r *Recent[K, V]) Get(key K) V {
	if value, ok := r.newer[key]; ok {
		return value
	}
	return r.older[key]
}

// Set stores the value of key.
func (r *Recent[K, V]) Set(key K, value V) {
	if r.newer == nil || len(r.newer) >= r.Size {
		r.newer, r.older = map[K]V{}, r.newer
	}
	r.newer[key] = value
}
