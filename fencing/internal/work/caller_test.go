package work

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// taking returns an operation that succeeds after the given time.
func taking(d time.Duration) func() error {
	return func() error {
		time.Sleep(d)
		return nil
	}
}

// All operations share one grace period, so a caller that trickles cannot block its successor. Only the time spent
// waiting for the caller after the request to stop counts.
func TestGraceIsSharedByAllOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		overtaken, overtake := context.WithCancel(t.Context())
		_, held, end := Start(t.Context(), overtaken)
		defer end()
		caller := NewCaller(held)
		defer time.Sleep(grace) // This lets the abandoned operation end.

		time.AfterFunc(time.Minute, overtake)
		if err := caller.Do(taking(time.Minute + grace*3/10)); err != nil {
			t.Fatalf("an operation that ends soon after the request to stop: got %v, want nil", err)
		}

		for i, want := range []error{nil, nil, ErrCutOff} {
			time.Sleep(time.Minute)
			if err := caller.Do(taking(grace * 3 / 10)); !errors.Is(err, want) {
				t.Fatalf("operation %d: got %v, want %v", i, err, want)
			}
		}

		caller.Release()
		if err := caller.Do(taking(0)); !errors.Is(err, ErrCutOff) {
			t.Errorf("after the cutoff: got %v, want ErrCutOff", err)
		}
	})
}
