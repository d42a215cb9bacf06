package job

import (
	"fmt"
	"time"
)

const (
	// maxEarly is how long before a tick a start already counts for it. Timers fire early by fractions of a second.
	// The command line and the clients for Python and JavaScript have the same margin.
	maxEarly = 5 * time.Second

	// unknownPeriod is how long a caller waits if it has named a tick, but no period.
	unknownPeriod = time.Hour

	maxPeriod = 366 * 24 * time.Hour
)

// Schedule returns the tick of a job that starts now, and how long that tick may wait for the lock. The caller has given
// a tick, a period or both. Periods count in UTC from the zero Time, which is a Monday.
func Schedule(tick time.Time, period time.Duration, now time.Time) (_ time.Time, wait time.Duration, _ error) {
	switch {
	case period == 0 && tick.IsZero():
		return time.Time{}, 0, fmt.Errorf("%w: set Every to the job's period, such as time.Hour, or set Tick", ErrInvalidTick)
	case period == 0:
		return tick, unknownPeriod, nil
	case period < time.Second || period > maxPeriod || period%time.Second != 0:
		return time.Time{}, 0, fmt.Errorf("%w: Every is %v: want whole seconds, from a second to a year", ErrInvalidTick, period)
	case tick.IsZero():
		tick = now.Add(min(maxEarly, period/2)).UTC().Truncate(period)
	}
	return tick, period, nil
}
