package job

import (
	"testing"
	"time"
)

// The clients for Python and JavaScript are tested with the same cases.
func TestScheduleAllowsForEarlyStarts(t *testing.T) {
	monday := time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct{ period, start, want time.Duration }{
		{time.Hour, -700 * time.Millisecond, 0},
		{time.Hour, -6 * time.Second, -time.Hour},
		{time.Hour, 59 * time.Minute, 0},
		{2 * time.Second, 900 * time.Millisecond, 0},
		{7 * 24 * time.Hour, 100 * time.Hour, 0},
	} {
		tick, wait, err := Schedule(time.Time{}, c.period, monday.Add(c.start))
		if want := monday.Add(c.want); err != nil || !tick.Equal(want) || wait != c.period {
			t.Errorf("every %v, at %v: got %v, %v, %v, want %v and one period", c.period, monday.Add(c.start), tick, wait, err, want)
		}
	}
}
