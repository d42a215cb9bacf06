package wait_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

func TestUntilTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // its clock starts at midnight
		for _, want := range []time.Duration{100, 70, 40, 10, 80} {
			if got := wait.UntilTick(100 * time.Millisecond); got != want*time.Millisecond {
				t.Errorf("at %s: got %v, want %d ms", time.Now().Format(time.StampMilli), got, want)
			}
			time.Sleep(30 * time.Millisecond)
		}
	})
}
