package client

import (
	"testing"
	"testing/synctest"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The next goroutine has yet to put its claim. If the previous claim counted, an outage would look like a taken lock.
func TestTurnstileForgetsThePreviousClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := turnstiles{byLock: map[string]*turnstile{}}
		req := Options{}.request(ModeExclusive, "orders")
		first := require.Must(all.enter(t.Context(), req))(t)
		first.noteClaim()
		go func() { _, _ = all.enter(t.Context(), req) }()
		synctest.Wait()

		all.leave(first)
		synctest.Wait()
		if all.hasClaim("orders") {
			t.Error("got a claim after the handover, want none")
		}
	})
}
