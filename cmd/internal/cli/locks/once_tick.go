package locks

import (
	"errors"
	"time"
)

const (
	// maxEarly is how long before a tick a start already counts for it. Timers fire early by fractions of a second, and
	// late by much more. Schedules name whole minutes, so none of them puts a start near this border.
	maxEarly = 5 * time.Second

	// unknownPeriod stands in for the period of a job that names its own ticks.
	unknownPeriod = time.Hour

	day = 24 * time.Hour
)

// tickOfPeriod returns the tick, in UTC, of a job that starts now and runs once in each period, and the usual length of
// that period. Days, and the periods that divide them, follow the clock of now's time zone, as a crontab does.
func tickOfPeriod(every string, now time.Time) (tick time.Time, period time.Duration, _ error) {
	if every == "day" {
		year, month, date := now.Add(maxEarly).Date()
		return time.Date(year, month, date, 0, 0, 0, 0, now.Location()).UTC(), day, nil
	}
	period, err := time.ParseDuration(every)
	if err != nil || period < time.Second || period%time.Second != 0 {
		return time.Time{}, 0, errors.New(`want whole seconds, at least 1s, as in 90s, 5m or 1h; or "day"`)
	}
	start := now.Add(min(maxEarly, period/2))
	if period < day && day%period == 0 {
		return truncateLocal(start, period).UTC(), period, nil
	}
	tick = start.UTC().Truncate(period)
	if period >= day && !start.Add(nextClockChange(now)).Truncate(period).Equal(tick) {
		return time.Time{}, 0, errors.New("this period counts in UTC, and summer time moves a start at this hour into another one, " +
			"so a run would be lost; use --every day")
	}
	return tick, period, nil
}

// truncateLocal returns the last moment, up to t, at which the clock of t's zone showed a multiple of period, or was
// put forward over one. A time of day that comes twice is two such moments.
func truncateLocal(t time.Time, period time.Duration) time.Time {
	offset := zoneOffset(t)
	tick := t.Add(offset).Truncate(period).Add(-offset)
	changed, _ := t.ZoneBounds()
	if !tick.Before(changed) {
		return tick
	}
	before := changed.Add(-time.Second)
	if skipped := offset - zoneOffset(before); changed.Sub(tick) <= skipped {
		return changed
	}
	return truncateLocal(before, period)
}

// nextClockChange returns how much later the same time of day comes once the clocks in now's zone have next been changed.
func nextClockChange(now time.Time) time.Duration {
	_, end := now.ZoneBounds()
	if end.IsZero() {
		return 0
	}
	return zoneOffset(now) - zoneOffset(end)
}

// zoneOffset returns how far the clock of t's zone is ahead of UTC.
func zoneOffset(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}
