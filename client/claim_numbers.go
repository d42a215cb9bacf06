package client

import (
	"slices"
	"sync"
)

// claimNumbers assigns the number n in a session's claim keys, <lease>-<n>, which tells its claims in one queue apart.
//
// It reuses numbers instead of counting up. etcd's index remembers deleted keys until a compaction, and every read of
// the queue visits them, so a new key for each claim would make a busy lock slower and slower.
type claimNumbers struct {
	mu    sync.Mutex
	taken map[string][]bool // keyed by queue prefix
}

// take reserves and returns the lowest unused number in a queue.
func (c *claimNumbers) take(prefix string) int {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.taken == nil {
		c.taken = map[string][]bool{}
	}

	n := slices.Index(c.taken[prefix], false)
	if n < 0 {
		n = len(c.taken[prefix])
		c.taken[prefix] = append(c.taken[prefix], true)
	}
	c.taken[prefix][n] = true
	return n
}

// free makes a number available again. Its claim must be known to be deleted, or never to have been put.
func (c *claimNumbers) free(prefix string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	taken := c.taken[prefix]
	taken[n] = false
	if !slices.Contains(taken, true) {
		delete(c.taken, prefix)
	}
}
