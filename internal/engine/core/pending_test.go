package core

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A write that is decided leaves the other writes on its locks pending, and the last one leaves nothing behind.
func TestEachWriteIsPendingUntilItIsDecided(t *testing.T) {
	for first := range 2 {
		synctest.Test(t, func(t *testing.T) {
			p := PendingWrites{byLock: map[string][]chan struct{}{}}
			wantWait := func(when string, want error) {
				for _, lock := range []string{"a", "b"} {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					if err := p.Wait(ctx, lock); !errors.Is(err, want) {
						t.Errorf("a wait for %q %s: got %v, want %v", lock, when, err, want)
					}
					cancel()
				}
			}
			decide := []func(){p.Add("a", "b"), p.Add("a", "b")}

			decide[first]()
			wantWait("with one write left", context.DeadlineExceeded)
			wantWait("after an abandoned wait", context.DeadlineExceeded)

			decide[1-first]()
			wantWait("after both writes", nil)
			if len(p.byLock) > 0 {
				t.Errorf("got the entries %v, want none", p.byLock)
			}
		})
	}
}
