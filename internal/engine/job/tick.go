package job

import (
	"cmp"
	"fmt"
	"time"
)

const (
	// maxEarly is how long before a tick a start already counts for it. Timers fire early by fractions of a second, and
	// late by much more. Schedules name whole minutes, so none of them puts a start near this border.
	// The clients for Python and JavaScript have the same margin.
	maxEarly = 5 * time.Second

	// unknownPeriod is how long a caller waits if it has named a tick, but no period.
	unknownPeriod = time.Hour

	day       = 24 * time.Hour
	maxPeriod = 366 * day
)

// Schedule returns the tick of a job that starts now, and how long that tick may wait for the lock. The caller has given
// a tick, a period or both. The period counts in zone, or in UTC if that is nil. The location of now is the host's zone,
// which never changes the tick, but can make it necessary to name a zone.
//
// The clients for Python and JavaScript follow the same rule, and testdata/ticks.json has the cases for all of them.
func Schedule(tick time.Time, period time.Duration, zone *time.Location, now time.Time) (_ time.Time, wait time.Duration, _ error) {
	var problem string
	switch {
	case period == 0 && zone != nil:
		problem = "a zone says where a period counts: give the job's period, or leave the zone out"
	case period == 0 && tick.IsZero():
		problem = "set Every to the job's period, such as time.Hour, or set Tick"
	case period == 0:
		return tick, unknownPeriod, nil
	case period < time.Second || period > maxPeriod || period%time.Second != 0:
		problem = fmt.Sprintf("the period is %v: want whole seconds, from a second to a year", period)
	case day%period != 0 && zone != nil && zone.String() != "UTC" && zone.String() != "Etc/UTC":
		problem = fmt.Sprintf("a period of %v does not divide a day, so it cannot follow the clock in %v: "+
			"choose one that does, such as 24h for a weekly job, or name the zone UTC", period, zone)
	case !tick.IsZero():
		return tick, period, nil
	case zone == nil && period > time.Hour && changesOffsetWithinAYear(now):
		problem = "this host's clock changes within a year, as for summer time, so a run could be lost: " +
			"name the zone in which the job is scheduled, or UTC if it is started at fixed intervals"
	default:
		start := now.Add(min(maxEarly, period/2)).In(cmp.Or(zone, time.UTC))
		return startOfPeriod(start, period).UTC(), period, nil
	}
	return time.Time{}, 0, fmt.Errorf("%w: %s", ErrInvalidTick, problem)
}

// startOfPeriod returns the start of the period that contains t. Days, and the periods that divide them, follow the clock
// of t's zone, as a crontab does. Other periods count from 1970 in UTC.
func startOfPeriod(t time.Time, period time.Duration) time.Time {
	if day%period != 0 {
		return time.Unix(t.Unix()-t.Unix()%int64(period/time.Second), 0)
	}
	start := truncateLocal(t, period)
	if before := start.Add(-time.Second); period == day && before.Day() == t.Day() { // midnight has come twice
		return truncateLocal(before, period)
	}
	return start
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

// changesOffsetWithinAYear reports whether the clocks in now's zone are put forward or back in the coming year.
func changesOffsetWithinAYear(now time.Time) bool {
	for ahead := day; ahead <= maxPeriod; ahead += day {
		if zoneOffset(now.Add(ahead)) != zoneOffset(now) {
			return true
		}
	}
	return false
}

// zoneOffset returns how far the clock of t's zone is ahead of UTC.
func zoneOffset(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}
