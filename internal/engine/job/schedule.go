package job

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
	year = 366 * day

	// maxGapYears is the longest possible gap between two ticks, which is between the leap days of 2096 and 2104.
	maxGapYears = 8

	// maxEarly is how early a start may be and still count for the coming tick. Timers fire early by fractions of a
	// second, but late by much more. Schedules name whole minutes, so none of them puts a start near this boundary.
	maxEarly = 5 * time.Second

	// maxGrace is how late a run may be before its job is overdue. It is longer than a daylight saving time shift.
	maxGrace = 2 * time.Hour

	// defaultWait is how long a caller waits if its job has no schedule.
	defaultWait = time.Hour
)

// Schedule determines when a job's ticks occur. The zero Schedule has no ticks, so the caller must specify each one.
//
// This is the only place that computes ticks. The clients for other languages ask for them through the HTTP API.
//
// A schedule names wall clock times in a zone. Daylight saving time is handled as in Debian's cron: if the job runs at
// fixed times of day, a skipped time ticks when the clock jumps, and a repeated time ticks once. A wildcard job follows
// the clock. The cron library has different rules, so it is only ever given wall clock times, expressed as UTC.
type Schedule struct {
	text    string
	period  time.Duration      // 0 for a cron expression
	spec    *cron.SpecSchedule // nil for a period
	zone    *time.Location     // nil if none was named, which means UTC
	repeats bool               // a time that occurs twice has two ticks
	skips   bool               // a time that the clock skips has no tick
}

// NewSchedule returns the schedule with a period or a cron expression, which are explained at recipe.Job. With neither,
// it returns the zero Schedule. Its errors match [ErrInvalidTick].
func NewSchedule(period time.Duration, expression string, zone *time.Location) (s Schedule, err error) {
	switch {
	case period != 0 && expression != "":
		err = errors.New("give either a period or a cron expression, not both")
	case period != 0:
		s, err = newPeriodic(period, zone)
	case expression != "":
		s, err = parseCron(expression, zone)
		if err != nil {
			err = fmt.Errorf("cron expression %.100q: %w", expression, err)
		}
	case zone != nil:
		err = errors.New("a zone needs a period or a cron expression: give one, or leave the zone out")
	}

	if err != nil {
		return Schedule{}, fmt.Errorf("%w: %w", ErrInvalidTick, err)
	}
	return s, nil
}

// LoadZone returns the zone with an IANA name. It refuses "Local", which means something else on each host.
func LoadZone(name string) (*time.Location, error) {
	zone, err := time.LoadLocation(name)
	if err != nil || name == "" || zone == time.Local {
		return nil, fmt.Errorf("%w: unknown zone %.60q: want a name such as Europe/Berlin or UTC", ErrInvalidTick, name)
	}
	return zone, nil
}

// newPeriodic returns a schedule with a period, which must divide the next larger unit of time. Cron restarts a step such as
// */45 every hour, so two starts would fall into one 45-minute period, and the second would be skipped. Months differ in
// length, so any step of several days has the same problem. A week is allowed, for jobs that start on a fixed weekday.
func newPeriodic(period time.Duration, zone *time.Location) (Schedule, error) {
	if period < time.Second || period%time.Second != 0 {
		return Schedule{}, fmt.Errorf("the period is %v: want whole seconds, from a second to 7 days, or else a cron expression", period)
	}

	unit, larger, symbol, step := day, period, "d", ""
	switch {
	case period < time.Minute:
		unit, larger, symbol, step = time.Second, time.Minute, "s", "*/%d * * * * *"
	case period < time.Hour:
		unit, larger, symbol, step = time.Minute, time.Hour, "m", "*/%d * * * *"
	case period < day:
		unit, larger, symbol, step = time.Hour, day, "h", "0 */%d * * *"
	}

	const rule = "a period must be seconds that divide a minute, minutes that divide an hour, hours that divide a day, 1 day or 7 days"
	count := int64(period / unit)
	text := period.String()
	if period%unit == 0 {
		text = fmt.Sprintf("%d%s", count, symbol)
	}

	switch {
	case period%unit != 0, period > day && period != week:
		return Schedule{}, fmt.Errorf("the period is %s, but %s: give the cron expression that starts the job, or a shorter period",
			text, rule)
	case larger%period != 0:
		return Schedule{}, fmt.Errorf("the period is %s, but %s: use the cron expression %q", text, rule, fmt.Sprintf(step, count))
	}
	return Schedule{text: "every " + text, period: period, zone: zone, repeats: period < day}, nil
}

func parseCron(expression string, zone *time.Location) (Schedule, error) {
	fields := strings.Fields(expression)
	expression = strings.Join(fields, " ")

	// The library ignores empty items, so it would read "0 9, 17 * * *" as six fields, with seconds first.
	if strings.Contains(expression, ", ") || strings.Contains(expression, " ,") {
		return Schedule{}, errors.New(`a space next to a comma ends the field: write a list without spaces, as in "0 9,17 * * *"`)
	}
	// It also ignores the end of a range that begins with a wildcard.
	if strings.Contains(expression, "*-") || strings.Contains(expression, "?-") {
		return Schedule{}, errors.New("a range cannot begin with a wildcard: write a range such as 0-5, or a step such as */5")
	}

	// With DowOrDom, a day matches if either its day of the month or its weekday does, as in cron and Kubernetes.
	const syntax = cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom
	parsed, err := cron.MustNewParser(syntax).WithMaxSearchYears(maxGapYears).Parse(expression)
	if err != nil && strings.Contains(err.Error(), "must be less than range size") {
		return Schedule{}, errors.New("a step must be shorter than its range, because it starts over with each range: " +
			`write a single value instead, as in "0 0 * * *" for "0 */24 * * *", or "0 * * * *" for "*/60 * * * *"`)
	}
	if err != nil { // the library's errors name its own options and functions
		return Schedule{}, errors.New("want a name such as @daily, or five fields: minute (0-59), hour (0-23), day (1-31), " +
			"month (1-12 or jan-dec) and weekday (0-7 or sun-sat), each with *, values, ranges or steps, as in 1,15 or mon-fri or */5, " +
			"but no L, W or #; a zone such as CRON_TZ=Europe/Berlin and a field for seconds may come first")
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return Schedule{}, errors.New(`it names no times of day: write it like "*/5 * * * *", or give a period instead`)
	}

	if strings.Contains(fields[0], "TZ=") {
		if zone != nil || spec.Location == time.Local {
			return Schedule{}, errors.New("name one zone, such as Europe/Berlin, either in the expression or beside it")
		}
		zone, fields = spec.Location, fields[1:]
	}

	if len(fields) == 6 && strings.Contains(expression, "?") {
		return Schedule{}, errors.New(`six fields with "?" mean different times to AWS and to Quartz: ` +
			`write "*" instead, with seconds first, no year, and weekdays by name`)
	}
	if err := checkDays(fields, spec); err != nil {
		return Schedule{}, err
	}

	spec.Location = time.UTC
	if spec.Prev(time.Now().UTC()).IsZero() {
		return Schedule{}, errors.New("it never fires")
	}

	wildcard := isWildcardJob(fields)
	const allHours = 1<<24 - 1
	repeats := wildcard || spec.Hour&allHours == allHours
	return Schedule{text: strings.Join(fields, " "), spec: spec, zone: zone, repeats: repeats, skips: wildcard}, nil
}

// isWildcardJob reports whether the minute or the hour of a cron expression begins with a wildcard.
func isWildcardJob(fields []string) bool {
	n := len(fields)
	if n < 5 {
		return fields[0] == "@hourly"
	}
	minute, hour := fields[n-5], fields[n-4]
	return strings.ContainsAny(minute[:1]+hour[:1], "*?")
}

// checkDays refuses day fields that cron and the library combine differently. They agree that a day must match both fields if
// one is a wildcard, and either field otherwise. But cron looks only at a field's first character, so "*/2" is a wildcard to
// cron, and "1,*" is not.
func checkDays(fields []string, spec *cron.SpecSchedule) error {
	n := len(fields)
	if n < 5 { // a name such as @daily
		return nil
	}
	dayOfMonth, weekday := fields[n-3], fields[n-1]

	const wildcardBit = 1 << 63 // the library's mark on a field that is a wildcard
	wildcardToLibrary := (spec.Dom|spec.Dow)&wildcardBit != 0
	wildcardToCron := strings.ContainsAny(dayOfMonth[:1]+weekday[:1], "*?")
	if wildcardToLibrary == wildcardToCron {
		return nil
	}
	return errors.New("a day field must not have */n, or * in a list, when the other day field is restricted, " +
		"because schedulers disagree on whether a day must match both: write * in one of them, " +
		"or a range such as 1-31/2 for the days that match either")
}

// String returns a human-readable description, such as "0 2 * * * (Europe/Berlin)". It is empty for the zero Schedule.
func (s Schedule) String() string {
	if s.zone == nil {
		return keys.Abridge(s.text)
	}
	if s.zone.String() == "Local" { // Go has no other name for /etc/localtime
		return keys.Abridge(s.text + " (the host's zone)")
	}
	return keys.Abridge(fmt.Sprintf("%s (%v)", s.text, s.zone))
}

// Resolve returns the tick for a caller that starts at now, and how long the caller may wait for the lock. If named is
// not zero, it is the tick. offsets are the UTC offsets of the caller's host over a year, in seconds. They never change
// the tick, but they can make an explicit zone necessary. The result is in the schedule's zone. The errors match
// [ErrInvalidTick].
func (s Schedule) Resolve(named, now time.Time, offsets []int) (tick time.Time, wait time.Duration, _ error) {
	if s.text == "" {
		if named.IsZero() {
			return time.Time{}, 0, fmt.Errorf("%w: give the job's period, its cron expression or its tick", ErrInvalidTick)
		}
		return named.UTC(), defaultWait, nil
	}

	tick = named
	if named.IsZero() {
		if err := s.checkHost(offsets); err != nil {
			return time.Time{}, 0, err
		}
		tick = s.current(now)
	}
	return tick.In(cmp.Or(s.zone, time.UTC)), s.interval(tick), nil
}

// checkHost refuses to assume UTC if the scheduler on the caller's host may follow another clock.
func (s Schedule) checkHost(offsets []int) error {
	if s.zone != nil || len(offsets) == 0 {
		return nil
	}

	least, most := slices.Min(offsets), slices.Max(offsets)
	switch {
	case s.spec != nil && (least != 0 || most != 0):
		return fmt.Errorf("%w: this host's clock does not show UTC all year, so a run could be lost: "+
			"name the zone in which the cron expression is meant", ErrInvalidTick)
	case s.period > time.Hour && least != most:
		return fmt.Errorf("%w: this host's clock changes within a year, as for summer time, so a run could be lost: "+
			"name the zone in which the job is scheduled, or UTC if it is started at fixed intervals", ErrInvalidTick)
	}
	return nil
}

// Offsets returns the UTC offsets that the zone of now has in the coming year, in seconds.
func Offsets(now time.Time) []int {
	var offsets []int
	for ahead := time.Duration(0); ahead <= year; ahead += week {
		_, offset := now.Add(ahead).Zone()
		offsets = append(offsets, offset)
	}
	return offsets
}

// current returns the tick that a run starting at now belongs to: the latest tick, unless now is just before the next one.
func (s Schedule) current(now time.Time) time.Time {
	last := s.last(now)
	if s.last(now.Add(maxEarly)).Equal(last) {
		return last
	}

	next := s.next(now)
	if next.Sub(now) <= now.Sub(last) {
		return next
	}
	return last
}

// EarlyFor returns the tick after the given one, and reports whether a start at now is nearer to that next tick, and so was
// probably meant for it. A job with a period is never early, because it may start at any time within the period.
func (s Schedule) EarlyFor(tick, now time.Time) (next time.Time, early bool) {
	if s.spec == nil {
		return time.Time{}, false
	}
	next = s.next(tick).In(tick.Location())
	return next, next.Sub(now) < now.Sub(tick)
}

// interval returns the period or, for a cron expression, the time from tick to the next one.
func (s Schedule) interval(tick time.Time) time.Duration {
	if s.spec == nil {
		return s.period
	}
	return min(s.next(tick).Sub(tick), year)
}

// deadlines returns the times by which the runs of this tick and of the next tick should have succeeded. A job with a period
// is expected to start as far into the next period as it did into this one. A job without a schedule is assumed to run
// daily, at the time when this run started.
func (s Schedule) deadlines(tick, started time.Time) (this, next time.Time) {
	if s.text == "" {
		return started.Add(maxGrace), started.Add(day + maxGrace)
	}
	offset := min(max(started.Sub(tick), 0), s.period) // 0 for a cron expression
	deadline := func(tick time.Time) time.Time { return tick.UTC().Add(offset + min(s.interval(tick), maxGrace)) }
	return deadline(tick), deadline(s.next(tick))
}

// next returns the first tick after t. It searches using last, so that the daylight saving rules are implemented only once.
func (s Schedule) next(t time.Time) time.Time {
	after := func(seconds int) time.Time { return time.Unix(t.Unix()+int64(seconds), 0).UTC() }
	const limit = int(maxGapYears * year / time.Second)
	return after(sort.Search(limit, func(seconds int) bool { return s.last(after(seconds)).After(t) }))
}

// last returns the last tick up to t, in UTC. It goes back through the spans in which the zone's offset is constant.
func (s Schedule) last(t time.Time) time.Time {
	t = t.In(cmp.Or(s.zone, time.UTC))
	for {
		offset := zoneOffset(t)
		tick := s.lastOnWallClock(t.UTC().Add(offset)).Add(-offset)
		changed, _ := t.ZoneBounds()
		if changed.IsZero() {
			return tick
		}

		t = changed.Add(-time.Second)
		jump := offset - zoneOffset(t) // negative if the clock was put back
		switch since := tick.Sub(changed); {
		case since >= 0 && (s.repeats || since >= -jump):
			return tick
		case since < 0 && since >= -jump && !s.skips: // the clock has skipped that time
			return changed.UTC()
		}
	}
}

// lastOnWallClock returns the last time, up to wall, that the schedule names. Both are wall clock times, written as UTC.
func (s Schedule) lastOnWallClock(wall time.Time) time.Time {
	if s.spec != nil {
		return s.spec.Prev(wall.Add(time.Second))
	}
	return time.Unix(wall.Unix()-wall.Unix()%int64(s.period/time.Second), 0).UTC()
}

// zoneOffset returns how far the clock of t's zone is ahead of UTC.
func zoneOffset(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}
