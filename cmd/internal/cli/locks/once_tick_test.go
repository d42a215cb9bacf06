package locks

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestEarlyStartCountsForTheComingTick(t *testing.T) {
	midnight := time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC)
	periods := map[string]time.Duration{"2s": time.Second / 2, "10s": 4 * time.Second, "1h": 59 * time.Minute, "day": day - time.Minute}
	for every, latest := range periods {
		for _, late := range []time.Duration{-700 * time.Millisecond, 0, latest} {
			if got, _, err := tickOfPeriod(every, midnight.Add(late)); err != nil || !got.Equal(midnight) {
				t.Errorf("--every %s, started %v late: got %v, %v, want %v", every, late, got, err, midnight)
			}
		}
	}
}

// Whatever its hour, a daily job has a new tick on each day of the year, and no other if cron starts it twice.
func TestDailyJobHasOneTickADay(t *testing.T) {
	for _, name := range []string{"UTC", "Europe/Berlin", "America/New_York", "America/Havana", "Australia/Lord_Howe"} {
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
		ticks, dates := map[string]time.Time{}, map[time.Time]string{}
		for now := time.Date(2026, 1, 1, 0, 0, 0, 0, zone); now.Year() == 2026; now = now.Add(30 * time.Minute) {
			tick, _, err := tickOfPeriod("day", now)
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
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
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
		tick, _, err := tickOfPeriod(period.String(), now)
		require.NoError(t, err)
		repeated := now.Format(time.DateTime) == lastStart.Format(time.DateTime) && late > 0 // the clocks were put back
		if !tick.After(last) && !repeated || tick.After(now) {
			t.Fatalf("--every %v at %v: got the tick %v, want one after %v that is not ahead", period, now, tick, last)
		}
		last, lastStart = tick, now
	}
}

// In Berlin, 01:30 is after midnight UTC in winter, and before it in summer.
func TestPeriodThatSummerTimeWouldBreakIsRefused(t *testing.T) {
	zone, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	for _, month := range []time.Month{time.January, time.July} {
		_, _, err := tickOfPeriod("24h", time.Date(2026, month, 5, 1, 30, 0, 0, zone))
		if err == nil || !strings.Contains(err.Error(), "--every day") {
			t.Errorf("at 01:30 in %v: got %v, want to be told of --every day", month, err)
		}
		if _, _, err := tickOfPeriod("24h", time.Date(2026, month, 5, 4, 0, 0, 0, zone)); err != nil {
			t.Errorf("at 04:00 in %v: got %v, want no error", month, err)
		}
	}
}
