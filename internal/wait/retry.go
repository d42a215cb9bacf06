package wait

import (
	"context"
	"time"
)

// Retry paces an operation that starts over because somebody else came first. The first retry is immediate,
// since most conflicts do not recur, and the later ones back off.
type Retry struct {
	Backoff Backoff
	Limit   time.Duration // counted from the first conflict; zero means until the context ends

	began time.Time
}

// Wait waits until the next retry is due. It returns false if the limit has passed or ctx has ended.
func (r *Retry) Wait(ctx context.Context) bool {
	if r.began.IsZero() {
		r.began = time.Now()
		return ctx.Err() == nil
	}
	if r.Limit > 0 && time.Since(r.began) > r.Limit {
		return false
	}
	return r.Backoff.Sleep(ctx)
}
