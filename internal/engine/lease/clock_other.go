//go:build !linux

package lease

import (
	"sync"
	"time"
)

// twinClock reads the monotonic clock, which stops during a suspension on some systems,
// and the wall clock, which can be set back. It advances by whichever has advanced
// further. If the wall clock is set forward, locks end early, never late.
type twinClock struct {
	mu   sync.Mutex
	last time.Time // the previous reading
	ran  time.Duration
}

func (c *twinClock) Now() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.ran += max(now.Sub(c.last), now.Round(0).Sub(c.last.Round(0)), 0)
	c.last = now
	return c.ran
}

// NewClock returns a clock that keeps running while the machine is suspended.
func NewClock() Clock { return &twinClock{last: time.Now()} }
