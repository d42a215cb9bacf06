package recipe

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/fencelock/fencelock/client"
)

// Lead and Partition call their function again and again, and treat its failures in the same way: they log them, and retry
// with a back-off. The function runs in a goroutine of its own, so that they can abandon a call that outlasts its lock.

const (
	minRetryPause = time.Second      // the first back-off
	maxRetryPause = 30 * time.Second // the longest back-off; a call that has lasted as long resets it
	abandonTime   = time.Second      // how long a call may go on without its lock before it is abandoned
)

var errAbandoned = errors.New("the function has not returned, and is abandoned")

// failureLog returns the log for the failures of a function. They have no other way out, so it never discards them.
func failureLog(c *client.Client) *slog.Logger {
	if log := c.Logger(); log.Handler() != slog.DiscardHandler {
		return log
	}
	return slog.Default()
}

// runAndSend runs fn with a lock, and sends its error or its panic to a channel that has room for it.
func runAndSend(ctx context.Context, lock *client.Lock, fn func(context.Context, *client.Lock) error, returned chan<- error) {
	err := errors.New("the function has called runtime.Goexit")
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("panic: %v\n\n%s", value, debug.Stack())
		}
		returned <- err
	}()
	err = lock.Run(ctx, fn)
}

// withLoss adds the reason for which a lock was lost to the error of its call, unless that already has it.
func withLoss(err error, lock *client.Lock) error {
	if lost := lock.Err(); errors.Is(lost, client.ErrLost) && !errors.Is(err, lost) {
		return errors.Join(err, lost)
	}
	return err
}
