package watchdog

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

type fakeClock struct{ now time.Duration }

func (c *fakeClock) Now() time.Duration { return c.now }

func TestTimeLeft(t *testing.T) {
	const s = time.Second
	var clock fakeClock
	w := New(keys.Timeouts{MaxSilence: 10 * s, MaxDuration: 25 * s}, &clock)
	suspendFor := func(d time.Duration) func() {
		return func() {
			restart := w.Suspend()
			clock.now += d
			restart()
		}
	}

	for _, step := range []struct {
		what  string
		after time.Duration
		do    func()
		left  time.Duration
	}{
		{"progress resets the silence", 9 * s, w.Advance, 10 * s},
		{"progress does not reset the duration", 9 * s, w.Advance, 7 * s},
		{"a restart resets both", 0, suspendFor(time.Hour), 10 * s},
		{"the limits apply again after a restart", 9 * s, func() {}, 1 * s},
		{"late progress does not revive the lock", 1 * s, w.Advance, 0},
		{"a late suspension does not revive the lock", 0, suspendFor(0), 0},
	} {
		clock.now += step.after
		step.do()
		if left, _ := w.Left(); left != step.left {
			t.Errorf("%s: got %v left, want %v", step.what, left, step.left)
		}
	}
}
