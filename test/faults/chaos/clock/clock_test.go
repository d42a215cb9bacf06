//go:build release

package clock

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The test runs itself again, built with the overlay.
func TestClockJumpsAndTimeGoesOn(t *testing.T) {
	const variable = "FENCELOCK_TEST_CHAOS_CLOCKS"
	clocks := Clocks(os.Getenv(variable))
	if clocks == "" {
		clocks = Clocks(t.TempDir())
		overlay, err := clocks.Overlay()
		require.NoError(t, err)

		again := exec.Command("go", "test", "-tags=release", "-count=1", "-overlay", overlay, "-run", t.Name(), ".")
		again.Env = append(append(os.Environ(), variable+"="+string(clocks)), clocks.Env("p")...)
		if out, err := again.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}

	start := time.Now()
	for _, fast := range []time.Duration{time.Hour, -time.Hour, 1500 * time.Millisecond, -500 * time.Millisecond, 0} {
		var right syscall.Timeval
		require.NoError(t, clocks.Set("p", fast))
		_ = syscall.Gettimeofday(&right)
		if got := time.Duration(time.Now().UnixNano() - right.Nano()); got < fast || got > fast+time.Minute {
			t.Errorf("the clock is fast by %v, want %v", got, fast)
		}
		if got := time.Since(start); got < 0 || got > time.Minute {
			t.Errorf("set to be fast by %v: %v since the start", fast, got)
		}
	}
}
