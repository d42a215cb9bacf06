package staging

import (
	"errors"
	"fmt"
	"time"
)

// ErrClock means that this host's clock is wrong, so no floor can be derived from it.
// Nothing was changed.
var ErrClock = errors.New("the floor cannot be taken from this host's clock")

// earliestTime lies in the past, so a clock that shows an earlier time is wrong. After the
// clock's battery has failed, machines start in 1970, or at the time when they were last
// stopped.
var earliestTime = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// ClockFloor returns the current time in microseconds since 1970, for use as a floor. It
// returns [ErrClock] if the clock is certainly wrong.
func ClockFloor(now time.Time) (int64, error) {
	if clock := now.UnixMicro(); now.After(earliestTime) && clock <= MaxFloor {
		return clock, nil
	}
	return 0, fmt.Errorf("%w: it shows %s; set the clock, or give --token-floor a number above every token that was ever issued",
		ErrClock, clockText(now))
}

func clockText(now time.Time) string { return now.UTC().Format(time.RFC3339) }

// margin exceeds the number of revisions that a cluster creates in a day at 10,000 writes per second.
const margin = 1_000_000_000

// DefaultFloor returns the floor for restoring a snapshot, which is the current time if possible.
// A higher floor would also exceed the floor of the next restore of the same snapshot, and that
// of a new cluster which takes its floor from the clock.
//
// If the clock is behind the snapshot or certainly wrong, the floor is above the snapshot
// by more revisions than a cluster makes in a day, plus the time since 2026. So a second
// restore of the same snapshot still starts above the first one, as long as the clock
// advances. Once the clock has passed the snapshot, though, the floor is the time again, which
// may be lower.
func DefaultFloor(revision int64, now time.Time) (floor int64, behind bool) {
	if clock, err := ClockFloor(now); err == nil && clock > revision {
		return clock, false
	}
	since := max(0, now.Sub(earliestTime).Microseconds())
	return max(now.UnixMicro(), revision+margin+since), true
}
