package outcome

import (
	"context"
	"errors"
	"time"
)

// errOwnTimeout is the cause of a context that was ended by WithTimeout and not by the caller.
var errOwnTimeout = errors.New("request took too long")

// WithTimeout limits a request to d, in addition to ctx. [ReadError] and [WriteError] can tell which
// of the two has ended it.
func WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, errOwnTimeout)
}

// ended returns the error of the caller's own context, if that has ended.
func ended(ctx context.Context) error {
	if ctx.Err() == nil || errors.Is(context.Cause(ctx), errOwnTimeout) {
		return nil
	}
	return ctx.Err()
}

// Pause waits for d. It returns false if ctx ends first.
func Pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
