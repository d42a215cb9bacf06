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
// that period. A day is one of the calendar in now's time zone.
func tickOfPeriod(every string, now time.Time) (tick time.Time, period time.Duration, _ error) {
	if every == "day" {
		year, month, date := now.Add(maxEarly).Date()
		return time.Date(year, month, date, 0, 0, 0, 0, now.Location()).UTC(), day, nil
	}
	period, err := time.ParseDuration(every)
	if err != nil || period < time.Second || period%time.Second != 0 {
		return time.Time{}, 0, errors.New(`want whole seconds, at least 1s, as in 90s, 5m or 1h; or "day"`)
	}
	tickAt := func(start time.Time) time.Time { return start.Add(min(maxEarly, period/2)).UTC().Truncate(period) }
	if period >= day && !tickAt(now.Add(nextClockChange(now))).Equal(tickAt(now)) {
		return time.Time{}, 0, errors.New("this period counts in UTC, and summer time moves a start at this hour into another one, " +
			"so a run would be lost; use --every day")
	}
	return tickAt(now), period, nil
}

// nextClockChange returns how much later the same time of day comes once the clocks in now's zone have next been changed.
func nextClockChange(now time.Time) time.Duration {
	_, end := now.ZoneBounds()
	if end.IsZero() {
		return 0
	}
	_, before := now.Zone()
	_, after := end.Zone()
	return time.Duration(before-after) * time.Second
}
