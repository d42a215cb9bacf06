package retry

import (
	"testing"
	"testing/synctest"
	"time"
)

// The pause grows to its maximum and stays there, and the limit counts from the first conflict.
func TestPausesAndLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := Pacer{Limit: 10 * time.Second, MaxPause: 100 * time.Millisecond}
		began := time.Now()

		for i := 0; time.Since(began) <= p.Limit; i++ {
			start := time.Now()
			if !p.Wait(t.Context()) {
				t.Fatalf("got no retry after %v, want retries for %v", time.Since(began), p.Limit)
			}
			if got := time.Since(start); i > 3 && (got < p.MaxPause/2 || got > p.MaxPause*3/2) {
				t.Fatalf("retry %d: got a pause of %v, want about %v", i, got, p.MaxPause)
			}
		}

		if p.Wait(t.Context()) {
			t.Error("got a retry after the limit, want none")
		}
	})
}
