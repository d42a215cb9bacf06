package wait

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

// MinBackoff and maxBackoff limit the pause between attempts that fail: short enough not to matter in
// an election, long enough not to burden a member that refuses.
const (
	MinBackoff = 20 * time.Millisecond
	maxBackoff = 320 * time.Millisecond
)

// Backoff is the pause before a retry. It doubles with each one, and has jitter, so that clients
// that have failed together do not come back together. The zero Backoff is ready to use.
type Backoff struct {
	Min time.Duration // default MinBackoff
	Max time.Duration // default maxBackoff

	last time.Duration
}

// Sleep waits before the next retry. It returns false if ctx ends first.
func (b *Backoff) Sleep(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Next returns the pause before the next retry.
func (b *Backoff) Next() time.Duration {
	b.last = min(max(2*b.last, b.Min, MinBackoff), cmp.Or(b.Max, maxBackoff))
	return Jitter(b.last)
}

// Reset makes the next pause the shortest one again.
func (b *Backoff) Reset() { b.last = 0 }

// Jitter returns a random duration from d/2 to 3d/2.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }
