package job

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/fencelock/fencelock/internal/test/require"
)

func loadZone(t *testing.T, name string) *time.Location {
	t.Helper()
	if name == "" {
		return nil
	}
	zone, err := time.LoadLocation(name)
	require.NoError(t, err)
	return zone
}

// The clients for Python and JavaScript are tested with the same cases. No tick depends on the host's zone.
func TestTicksOfAllLanguages(t *testing.T) {
	data, err := os.ReadFile("testdata/ticks.json")
	require.NoError(t, err)
	var cases []struct {
		Now, Tick time.Time
		Every     time.Duration // in seconds
		Zone      string
	}
	require.NoError(t, json.Unmarshal(data, &cases))
	for _, c := range cases {
		for _, host := range []*time.Location{time.UTC, time.FixedZone("Nepal", 5*3600+45*60)} {
			period := c.Every * time.Second
			tick, wait, err := Schedule(time.Time{}, period, loadZone(t, c.Zone), c.Now.In(host))
			if err != nil || !tick.Equal(c.Tick) || wait != period {
				t.Errorf("every %v in %q, at %v: got %v, %v, %v, want %v and one period",
					period, c.Zone, c.Now.In(host), tick, wait, err, c.Tick)
			}
		}
	}
}

func TestScheduleRefusesWhatCouldLoseARun(t *testing.T) {
	now := time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		tick             time.Time
		period           time.Duration
		host, zone, want string
	}{
		{period: 2 * time.Hour, host: "Europe/Berlin", want: "name the zone"},
		{period: 7 * day, host: "Australia/Sydney", want: "name the zone"},
		{period: time.Hour, host: "Europe/Berlin"},
		{period: day, host: "Asia/Tokyo"},
		{period: 7 * day, host: "Europe/Berlin", zone: "UTC"},
		{period: day, tick: now, host: "Europe/Berlin"},
		{period: 7 * day, host: "UTC", zone: "Europe/Berlin", want: "does not divide a day"},
		{period: 7 * day, host: "UTC", zone: "GMT", want: "does not divide a day"},
		{period: 366*day + time.Second, host: "UTC", want: "to a year"},
		{tick: now, host: "UTC", zone: "UTC", want: "leave the zone out"},
	} {
		_, _, err := Schedule(c.tick, c.period, loadZone(t, c.zone), now.In(loadZone(t, c.host)))
		refused := errors.Is(err, ErrInvalidTick) && strings.Contains(err.Error(), c.want)
		if refused != (c.want != "") {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// Whatever its hour, a daily job has a new tick on each day of the year, and no other if cron starts it twice.
func TestDailyJobHasOneTickADay(t *testing.T) {
	for _, name := range []string{"UTC", "Europe/Berlin", "America/New_York", "America/Havana", "Australia/Lord_Howe"} {
		zone := loadZone(t, name)
		ticks, dates := map[string]time.Time{}, map[time.Time]string{}
		for now := time.Date(2026, 1, 1, 0, 0, 0, 0, zone); now.Year() == 2026; now = now.Add(30 * time.Minute) {
			tick, _, err := Schedule(time.Time{}, day, zone, now)
			require.NoError(t, err)
			date := now.Format(time.DateOnly)
			if _, seen := ticks[date]; !seen && dates[tick] == "" {
				ticks[date], dates[tick] = tick, date
			}
			if dates[tick] != date || tick.After(now) {
				t.Fatalf("at %v: got the tick %v, want one for this day alone that is not ahead", now, tick)
			}
		}
	}
}

// A crontab starts a job whenever the clock shows certain times of day. Each start has a later tick than the one before.
func TestSummerTimeLosesNoRun(t *testing.T) {
	for _, name := range []string{"Europe/London", "Europe/Berlin", "America/Havana", "America/St_Johns", "Australia/Lord_Howe"} {
		zone := loadZone(t, name)
		_, first := time.Date(2027, 1, 1, 0, 0, 0, 0, zone).ZoneBounds()
		_, second := first.ZoneBounds()
		for _, hours := range []time.Duration{1, 2, 3, 6, 8, 12} {
			period := hours * time.Hour
			for late := time.Duration(0); late < period; late += 15 * time.Minute {
				wantNewTicks(t, first, period, late)
				wantNewTicks(t, second, period, late)
			}
		}
	}
}

// wantNewTicks follows a job through the days around a change of the clocks. It starts late after each multiple of period.
func wantNewTicks(t *testing.T, change time.Time, period, late time.Duration) {
	t.Helper()
	var last, lastStart time.Time
	for now := change.Add(-day); now.Before(change.Add(day)); now = now.Add(15 * time.Minute) {
		timeOfDay := time.Duration(now.Hour())*time.Hour + time.Duration(now.Minute())*time.Minute
		if timeOfDay%period != late {
			continue
		}
		tick, _, err := Schedule(time.Time{}, period, now.Location(), now)
		require.NoError(t, err)
		repeated := now.Format(time.DateTime) == lastStart.Format(time.DateTime) && late > 0 // the clocks were put back
		if !tick.After(last) && !repeated || tick.After(now) {
			t.Fatalf("every %v at %v: got the tick %v, want one after %v that is not ahead", period, now, tick, last)
		}
		last, lastStart = tick, now
	}
}
