package main

import (
	"strings"
	"time"

	"github.com/go-co-op/gocron/v2"
)

// schedule is a gocron.Cron in which a time of day comes once on every day. With gocron's own, a daily job at 02:30
// has no tick on the day when the clocks skip that time, and two when they repeat it. A job that runs in every hour
// follows the real time, as it does there.
type schedule struct {
	cron gocron.Cron
	zone *time.Location // if it is set, cron counts in UTC, and its times are read as those of a wall clock in this zone
}

// IsValid parses a crontab. Its default zone is UTC, whatever that of the scheduler, so that all hosts have the same ticks.
func (s *schedule) IsValid(crontab string, _ *time.Location, now time.Time) error {
	s.cron, s.zone = gocron.NewDefaultCron(true), nil
	first, rest, _ := strings.Cut(crontab, " ")
	name, zoned := strings.CutPrefix(strings.TrimPrefix(first, "CRON_"), "TZ=")
	if zoned && !inEveryHour(rest) {
		zone, err := time.LoadLocation(name)
		if err != nil {
			return err
		}
		s.zone, crontab = zone, rest
	}
	return s.cron.IsValid(crontab, time.UTC, now)
}

// inEveryHour reports whether a crontab leaves the hour open. That is its fourth field from the end.
func inEveryHour(crontab string) bool {
	fields := strings.Fields(crontab)
	return crontab == "@hourly" || len(fields) >= 4 && fields[len(fields)-4] == "*"
}

// Next returns the first tick after a time, or the zero time if there is none.
func (s *schedule) Next(after time.Time) time.Time {
	if s.zone == nil {
		return s.cron.Next(after)
	}
	for wall := s.cron.Next(sameClock(after.In(s.zone), time.UTC)); !wall.IsZero(); wall = s.cron.Next(wall) {
		tick := sameClock(wall, s.zone) // of a time that is repeated, this is always the same one
		if early := wall.Sub(sameClock(tick, time.UTC)); early > 0 {
			tick = tick.Add(early) // a time that is skipped comes after the change
		}
		if tick.After(after) {
			return tick
		}
	}
	return time.Time{}
}

// sameClock returns the time at which the clocks in a zone show what t's own clock shows.
func sameClock(t time.Time, zone *time.Location) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, zone)
}

// due follows the schedule from one of its ticks to the latest one that is due. gocron does not
// tell a task for which time it was scheduled, and each replica wakes at a slightly different one.
func (s *schedule) due(tick, now time.Time) time.Time {
	now = now.Round(time.Second) // a timer seems to fire early if the clock was set back a little
	for next := s.Next(tick); !next.IsZero() && !next.After(now); next = s.Next(next) {
		tick = next
	}
	return tick
}
