package watchdog

import (
	"slices"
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

// A job suspends the limits twice: to record its start, and to record its result.
func TestEverySuspensionEndsWithARestart(t *testing.T) {
	for _, limits := range []keys.Timeouts{{MaxSilence: time.Minute}, {MaxDuration: time.Minute}} {
		var clock fakeClock
		w := New(limits, &clock)
		for i := range 3 {
			restart := w.Suspend()
			clock.now += time.Hour
			during, _ := w.Left()

			clock.now += time.Hour
			restart()
			clock.now += time.Second
			if after, _ := w.Left(); during != time.Minute || after != 59*time.Second {
				t.Errorf("%+v: got %v left in suspension %d and %v after it, want 1m and 59s", limits, during, i, after)
			}
		}
	}
}

func TestGivingUpIsDeferredUntilItResumes(t *testing.T) {
	w := New(keys.Timeouts{MaxSilence: time.Minute}, new(fakeClock))
	reports := 0
	resume := w.DeferGiveUp(func(error) { reports++ })
	got := []bool{w.Deferred(ErrOverdue), w.Deferred(ErrOverdue)}

	resume()
	got = append(got, w.Deferred(ErrOverdue))
	if want := []bool{true, true, false}; !slices.Equal(got, want) || reports != 2 {
		t.Errorf("got deferred: %v with %d reports, want %v with 2", got, reports, want)
	}
}
