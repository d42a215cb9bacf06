package job

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/test/require"
)

// schedule parses a period, such as "1h", or a cron expression. zone may be empty.
func schedule(text, zone string) (s Schedule, err error) {
	var location *time.Location
	if zone != "" {
		location, err = LoadZone(zone)
		if err != nil {
			return Schedule{}, err
		}
	}

	if period, err := input.Duration(text); err == nil {
		return NewSchedule(period, "", location)
	}
	return NewSchedule(0, text, location)
}

func at(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(time.RFC3339, text)
	require.NoError(t, err)
	return parsed
}

func TestTicks(t *testing.T) {
	const berlin = "Europe/Berlin" // skips 02:00 to 03:00 on 2026-03-29, and repeats it on 2026-10-25
	for _, c := range []struct {
		text, zone, now, tick string
		wait                  time.Duration
	}{
		// Early and late starts.
		{"1h", "", "2026-01-04T23:59:59.3Z", "2026-01-05T00:00:00Z", time.Hour},
		{"1h", "", "2026-01-04T23:59:54Z", "2026-01-04T23:00:00Z", time.Hour},
		{"2s", "", "2026-01-05T00:00:00.9Z", "2026-01-05T00:00:00Z", 2 * time.Second},
		{"2s", "", "2026-01-05T00:00:01Z", "2026-01-05T00:00:02Z", 2 * time.Second},
		{"*/45 * * * *", "", "2026-01-05T00:44:56Z", "2026-01-05T00:45:00Z", 15 * time.Minute},
		{"*/45 * * * *", "", "2026-01-05T01:44:00Z", "2026-01-05T01:00:00Z", 45 * time.Minute},
		{"*/45 * * * * *", "", "2026-01-05T01:00:46Z", "2026-01-05T01:00:45Z", 15 * time.Second},

		// Days.
		{"168h", "", "2026-01-05T04:00:00Z", "2026-01-01T00:00:00Z", 7 * day},
		{"7d", berlin, "2026-01-05T04:00:00Z", "2026-01-01T00:00:00+01:00", 7 * day},
		{"0 0 * * 7", "", "2026-01-05T04:00:00Z", "2026-01-04T00:00:00Z", 7 * day},
		{"0 0 13 * fri", "", "2026-01-12T04:00:00Z", "2026-01-09T00:00:00Z", 4 * day},
		{"@monthly", "Asia/Kolkata", "2026-02-20T04:00:00Z", "2026-02-01T00:00:00+05:30", 28 * day},
		{"CRON_TZ=Asia/Tokyo 0 9 * * *", "", "2026-01-05T04:00:00Z", "2026-01-05T09:00:00+09:00", day},
		{"0 0 29 2 *", berlin, "2104-02-28T00:00:00Z", "2096-02-29T00:00:00+01:00", year},

		// Daylight saving time.
		{"30 2 * * *", berlin, "2026-03-29T01:59:00+01:00", "2026-03-28T02:30:00+01:00", day - 30*time.Minute},
		{"30 2 * * *", berlin, "2026-03-29T03:00:00+02:00", "2026-03-29T03:00:00+02:00", day - 30*time.Minute},
		{"30 2 * * *", berlin, "2026-10-25T02:30:00+01:00", "2026-10-25T02:30:00+02:00", day + time.Hour},
		{"24h", "America/Havana", "2026-11-01T00:30:00-05:00", "2026-11-01T00:00:00-04:00", day},
		{"24h", "America/Havana", "2026-03-08T01:30:00-04:00", "2026-03-08T01:00:00-04:00", day},
	} {
		s, err := schedule(c.text, c.zone)
		require.NoError(t, err)

		tick, wait, err := s.Resolve(time.Time{}, at(t, c.now), nil)
		if err != nil || tick.Format(time.RFC3339) != c.tick || wait != c.wait {
			t.Errorf("%v at %s: got %v, %v, %v, want %s and %v", s, c.now, tick, wait, err, c.tick, c.wait)
		}
	}
}

func TestScheduleRefusesWhatCouldLoseARun(t *testing.T) {
	for _, c := range []struct{ text, zone, host, want string }{
		{text: "45s", want: `"*/45 * * * * *"`},
		{text: "45m", want: `"*/45 * * * *"`},
		{text: "7h", want: `"0 */7 * * *"`},
		{text: "90m", want: "give the cron expression"},
		{text: "36h", want: "1 day or 7 days"},
		{text: "2d", want: "the period is 2d, but"},
		{text: "14d", want: "1 day or 7 days"},
		{text: "768h", want: "1 day or 7 days"},
		{text: "0 3 */2 * mon", want: "the other day field"},
		{text: "0 3 1-7 * */7", want: "the other day field"},
		{text: "0 3 */2 * */2", want: "the other day field"},
		{text: "0 3 1,* * mon", want: "the other day field"},
		{text: "CRON_TZ=UTC 0 0 3 */2,4 * 0-6", want: "the other day field"},
		{text: "0 3 */2 * *"},
		{text: "0 3 ? * */2"},
		{text: "0 3 ? * mon"},
		{text: "0 3 1 * ?"},
		{text: "0 3 */1 */2 mon"},
		{text: "0 3 1-31/2 * mon"},
		{text: "0 0 30 2 *", want: "never fires"},
		{text: ", * * * *", want: "next to a comma"},
		{text: "0 9, 17 * * *", want: "next to a comma"},
		{text: "0 9 * * mon,\tfri", want: "next to a comma"},
		{text: "*-5 * * * *", want: "begin with a wildcard"},
		{text: " @daily\r\n"},
		{text: " ", want: "five fields"},
		{text: "@every 5m", want: "give a period"},
		{text: "@reboot", want: "such as @daily"},
		{text: "0 */24 * * *", want: "shorter than its range"},
		{text: "*/90 * * * *", want: "shorter than its range"},
		{text: "0 1-3/5 * * *", want: "shorter than its range"},
		{text: "0 */23 * * *"},
		{text: "0 0 L * *", want: "no L, W or #"},
		{text: "0 0 * * monday", want: "sun-sat"},
		{text: "0 12 * * ? *", want: "AWS"},
		{text: "CRON_TZ=UTC 0 12 * * ? *", want: "AWS"},
		{text: "CRON_TZ=UTC 0 12 * * ?"},
		{text: "CRON_TZ=UTC", want: "cron expression"},
		{text: strings.Repeat("1,", 1<<20) + "1 * * * *", want: "five fields"},
		{text: "CRON_TZ=Asia/Tokyo @daily", zone: "UTC", want: "name one zone"},
		{text: "@daily", zone: "../../etc/passwd", want: "unknown zone"},
		{zone: "UTC", want: "leave the zone out"},
		{want: "or its tick"},
		{text: "2h", host: "Europe/Berlin", want: "name the zone"},
		{text: "0 9,17 * * *", host: "Asia/Tokyo", want: "name the zone"},
		{text: "0 9,17 * * *", host: "Europe/London", want: "name the zone"},
		{text: "0 9,17 * * *", zone: "UTC", host: "Asia/Tokyo"},
		{text: "1h", host: "Europe/Berlin"},
		{text: "24h", host: "Asia/Tokyo"},
	} {
		host, err := time.LoadLocation(c.host)
		require.NoError(t, err)
		now := time.Date(2026, 1, 5, 0, 0, 0, 0, host)

		s, err := schedule(c.text, c.zone)
		if err == nil {
			_, _, err = s.Resolve(time.Time{}, now, Offsets(now))
		}
		if (c.want == "" && err != nil) ||
			(c.want != "" && !(errors.Is(err, ErrInvalidTick) && strings.Contains(err.Error(), c.want))) {
			t.Errorf("%.40q in %q on a host in %q: got %v, want %q", c.text, c.zone, c.host, err, c.want)
		}
	}
}

func TestEarlyStarts(t *testing.T) {
	for _, c := range []struct{ text, zone, now, next string }{ // next is empty unless the start is early
		{"0 2 * * *", "", "2026-01-05T01:59:00Z", "2026-01-05T02:00:00Z"},
		{"0 2 * * *", "", "2026-01-05T01:59:58Z", ""}, // counts for the coming tick
		{"0 2 * * *", "", "2026-01-05T14:00:00Z", ""},
		{"0 2 * * *", "", "2026-01-05T14:00:01Z", "2026-01-06T02:00:00Z"},
		{"0 2 * * *", "America/New_York", "2026-01-05T02:00:00Z", "2026-01-05T02:00:00-05:00"},
		{"0 2 * * mon-fri", "", "2026-01-10T01:59:00Z", ""}, // a Saturday
		{"24h", "", "2026-01-05T23:59:00Z", ""},
	} {
		s, err := schedule(c.text, c.zone)
		require.NoError(t, err)
		tick, _, err := s.Resolve(time.Time{}, at(t, c.now), nil)
		require.NoError(t, err)

		next, early := s.EarlyFor(tick, at(t, c.now))
		if early != (c.next != "") || (early && next.Format(time.RFC3339) != c.next) {
			t.Errorf("%v at %s: got %v, %v, want %q", s, c.now, next, early, c.next)
		}
	}
}

func TestDeadlinesCountFromTheTick(t *testing.T) {
	friday, started := at(t, "2026-01-09T00:00:00Z"), at(t, "2026-01-09T03:00:00Z")
	for _, c := range []struct{ text, this, next string }{
		{"*/5 * * * *", "2026-01-09T00:05:00Z", "2026-01-09T00:10:00Z"},
		{"0 0 * * mon-fri", "2026-01-09T02:00:00Z", "2026-01-12T02:00:00Z"},
		{"0 0 9 * *", "2026-01-09T02:00:00Z", "2026-02-09T02:00:00Z"},
		{"1h", "2026-01-09T02:00:00Z", "2026-01-09T03:00:00Z"},
		{"24h", "2026-01-09T05:00:00Z", "2026-01-10T05:00:00Z"}, // 26 hours after the start
		{"", "2026-01-09T05:00:00Z", "2026-01-10T05:00:00Z"},
	} {
		s, err := schedule(c.text, "")
		require.NoError(t, err)
		if this, next := s.deadlines(friday, started); !this.Equal(at(t, c.this)) || !next.Equal(at(t, c.next)) {
			t.Errorf("%q: got %v and %v, want %s and %s", c.text, this, next, c.this, c.next)
		}
	}
}

// clockChanges returns both changes of one year, each in its zone. Some are at midnight, and the clocks jump by half an hour,
// one hour or two.
func clockChanges(t *testing.T) (changes []time.Time) {
	t.Helper()
	for _, name := range []string{
		"Europe/London", "Europe/Berlin", "America/Havana", "America/Santiago", "America/St_Johns", "Australia/Lord_Howe",
		"Antarctica/Troll",
	} {
		_, first := time.Date(2023, 1, 1, 0, 0, 0, 0, require.Must(LoadZone(name))(t)).ZoneBounds()
		_, second := first.ZoneBounds()
		changes = append(changes, first, second)
	}
	return changes
}

// step divides all the times and offsets in the tests of clock changes.
const step = 15 * time.Minute

// ticksAround returns the current tick, without its seconds, at each step in the hours around a clock change.
func ticksAround(t *testing.T, change time.Time, text, zone string) (ticks []time.Time) {
	t.Helper()
	s := require.Must(schedule(text, zone))(t)
	for now := change.Add(-step); now.Before(change.Add(3 * time.Hour)); now = now.Add(step) {
		tick := s.current(now).Truncate(time.Minute)
		ticks = append(ticks, tick.In(change.Location()))
	}
	return ticks
}

func TestEquivalentSchedulesHaveTheSameTicks(t *testing.T) {
	equivalents := map[string][]string{
		"0 * * * *":          {"@hourly", "0 ? * * *"},
		"* 2 * * *":          {"? 2 * * *"},
		"0 0 * * *":          {"@daily", "@midnight", "1d"},
		"0 0 * * sun":        {"@weekly", "0 0 * * 7", "0 0 0 * * 0"},
		"0 0-23 * * *":       {"1h"},
		"0-59/30 0-23 * * *": {"30m"},
	}
	for minute := range minuteFields {
		for hour := range hourFields {
			five := minute + " " + hour + " * * *"
			for _, form := range []string{"0 %s %s * * *", "*/30 %s %s * * *", "%s\t%s  1-31 1-12 *", "0 %s %s * 1-12 0-6"} {
				equivalents[five] = append(equivalents[five], fmt.Sprintf(form, minute, hour))
			}
		}
	}

	for _, change := range clockChanges(t) {
		zone := change.Location().String()
		for five, others := range equivalents {
			want := ticksAround(t, change, five, zone)
			check := func(text, zone string) {
				if got := ticksAround(t, change, text, zone); !slices.Equal(got, want) {
					t.Fatalf("%q around %v: got the ticks %v, want %v, as for %q", text, change, got, want, five)
				}
			}

			check("CRON_TZ="+zone+" "+five, "")
			check("TZ="+zone+" 0 "+five, "")
			for _, text := range others {
				check(text, zone)
			}
		}
	}
}

// These are fields of cron expressions, with the values that they match.
var (
	minuteFields = map[string][]int{"0": {0}, "15,45": {15, 45}, "*/30": {0, 30}}
	hourFields   = map[string]func(hour int) bool{
		"*":    func(int) bool { return true },
		"0-23": func(int) bool { return true },
		"0-22": func(hour int) bool { return hour != 23 },
		"*/2":  func(hour int) bool { return hour%2 == 0 },
		"0":    func(hour int) bool { return hour == 0 },
		"2":    func(hour int) bool { return hour == 2 },
		"1,23": func(hour int) bool { return hour == 1 || hour == 23 },
	}
)

func TestTicksAreWhenCronStartsTheJob(t *testing.T) {
	for _, change := range clockChanges(t) {
		for minute := range minuteFields {
			for hour := range hourFields {
				s := require.Must(NewSchedule(0, minute+" "+hour+" * * *", change.Location()))(t)
				starts := simulateCron(change, minute, hour)
				for i, start := range starts[1:] {
					before, after := s.last(start.Add(-time.Second)), s.last(start)
					if !before.Equal(starts[i]) || !after.Equal(start) {
						t.Fatalf("%v: got the ticks %v and %v, want %v and %v", s, before, after, starts[i].UTC(), start.UTC())
					}
				}
			}
		}
	}
}

// simulateCron returns when a daemon that watches the clock starts a job, in the days around a clock change.
func simulateCron(change time.Time, minute, hour string) (starts []time.Time) {
	wildcard := minute[0] == '*' || hour[0] == '*'
	matches := func(wall time.Time) bool {
		return slices.Contains(minuteFields[minute], wall.Minute()) && hourFields[hour](wall.Hour())
	}

	first := change.Add(-30 * time.Hour)
	unseen := first.UTC().Add(zoneOffset(first)) // the earliest time that the clock has neither shown nor skipped
	for now := first; now.Before(change.Add(30 * time.Hour)); now = now.Add(step) {
		wall := now.UTC().Add(zoneOffset(now))
		due := matches(wall) && (wildcard || hour == "0-23")
		for ; !unseen.After(wall); unseen = unseen.Add(step) {
			due = due || (matches(unseen) && !wildcard)
		}
		if due {
			starts = append(starts, now)
		}
	}
	return starts
}

// A crontab starts a job whenever the clock shows certain times of day. Each start has a later tick than the one before.
func TestSummerTimeLosesNoRun(t *testing.T) {
	for _, change := range clockChanges(t) {
		for _, hours := range []time.Duration{1, 2, 3, 6, 8, 12} {
			period := hours * time.Hour
			for late := time.Duration(0); late < period; late += step {
				wantNewTicks(t, change, period, late)
			}
		}
	}
}

// wantNewTicks checks that each start in the days around a clock change gets a new tick. The job starts once per period,
// with the delay late.
func wantNewTicks(t *testing.T, change time.Time, period, late time.Duration) {
	t.Helper()
	s, err := NewSchedule(period, "", change.Location())
	require.NoError(t, err)

	var last, lastStart time.Time
	for now := change.Add(-day); now.Before(change.Add(day)); now = now.Add(step) {
		timeOfDay := time.Duration(now.Hour())*time.Hour + time.Duration(now.Minute())*time.Minute
		if timeOfDay%period != late {
			continue
		}

		tick := s.current(now)
		repeated := now.Format(time.DateTime) == lastStart.Format(time.DateTime) && late > 0 // the clocks were put back
		if (!tick.After(last) && !repeated) || tick.After(now) {
			t.Fatalf("every %v at %v: got the tick %v, want one after %v that is not ahead", period, now, tick, last)
		}
		last, lastStart = tick, now
	}
}
