// Package wait provides cancelable ways for a goroutine to wait: for a duration, for its next
// retry, for responses from several members, and for a permit of a semaphore.
package wait

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	return !For(ctx.Done(), d)
}

// UntilTick returns the time until the next wall-clock multiple of interval. The result may be almost zero, so it is no
// measure of time. Loops that pause for this long wake up together, which matters in an idle process, where a wake-up
// costs more than the loops' own work.
func UntilTick(interval time.Duration) time.Duration {
	now := time.Now()
	return interval - now.Sub(now.Truncate(interval))
}

// For reports whether done is closed within timeout.
func For(done <-chan struct{}, timeout time.Duration) bool {
	select {
	case <-done:
		return true
	case <-time.After(timeout):
		return false
	}
}

// Closed reports whether done is already closed.
func Closed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// WithCause wraps err so that it also matches cause, the reason why a wait ended. cause may be nil.
func WithCause(err, cause error) error {
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%w: %w", err, cause)
}
