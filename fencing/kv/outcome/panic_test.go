package outcome_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/panics"
)

// A hedged attempt runs in a goroutine of its own, where nothing could recover a panic.
func TestPanicOfHedgedAttemptReachesTheCaller(t *testing.T) {
	var attempts atomic.Int64
	err := panics.Catch(func() error {
		_, err := outcome.Ask(t.Context(), &outcome.Members{}, func(ctx context.Context) (int, error) {
			if attempts.Add(1) > 1 {
				panic("boom")
			}
			<-ctx.Done()
			return 0, ctx.Err()
		})
		return err
	})
	if p, ok := errors.AsType[*panics.Error](err); !ok || p.Value != "boom" {
		t.Errorf("got %v, want the attempt's panic", err)
	}
}
