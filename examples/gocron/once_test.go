package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func TestThreeSchedulersRunEachTickOnce(t *testing.T) {
	type call struct {
		tick  time.Time
		token fencing.Token
	}
	var (
		mu    sync.Mutex
		calls []call
		tasks [3]int // that each scheduler has finished
	)
	job := func(ctx context.Context, tick time.Time, l *client.Lock) error {
		seq, err := fencing.ForGuard(ctx, "reports/sales")
		if err != nil {
			t.Errorf("the job's context has no token: %v", err)
		}
		mu.Lock()
		calls = append(calls, call{tick, seq.Token})
		mu.Unlock()
		return report(context.WithoutCancel(ctx), tick, l) // a run that failed at the shutdown would be tried again
	}

	endpoints := clustertest.Start(t, 1).Endpoints()
	for i := range tasks {
		c, err := client.New(client.Config{Endpoints: endpoints, TTL: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		count := gocron.AfterJobRuns(func(uuid.UUID, string) {
			mu.Lock()
			defer mu.Unlock()
			tasks[i]++
		})
		s, err := gocron.NewScheduler(gocron.WithGlobalJobOptions(gocron.WithEventListeners(count)))
		require.NoError(t, err)
		t.Cleanup(func() { s.Shutdown() })
		require.NoError(t, addJob(s, c, "reports/sales", "*/2 * * * * *", job))
		s.Start()
	}
	require.Eventually(t, 2*time.Minute, 20*time.Millisecond, "three runs, and three ticks in each scheduler", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return min(len(calls), tasks[0], tasks[1], tasks[2]) >= 3
	})

	mu.Lock()
	defer mu.Unlock()
	var last call
	for _, c := range calls {
		if !c.tick.Equal(c.tick.Truncate(2 * time.Second)) {
			t.Errorf("got the tick %v, want an even second", c.tick)
		}
		if !c.tick.After(last.tick) || c.token <= last.token {
			t.Errorf("got %v after %v, want a later tick and a higher token", c, last)
		}
		last = c
	}
}

// A run that ignores its context loses its lock, here by a break instead of after maxSilence. The replica goes on without it.
func TestHungRunDoesNotStopItsReplica(t *testing.T) {
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	require.NoError(t, err)
	defer c.Close()
	s, err := gocron.NewScheduler()
	require.NoError(t, err)
	defer s.Shutdown()
	var runs atomic.Int64
	hang := make(chan struct{})
	defer close(hang)
	require.NoError(t, addJob(s, c, "sync", "* * * * * *", func(ctx context.Context, _ time.Time, l *client.Lock) error {
		if runs.Add(1) > 1 {
			return nil
		}
		err := c.Break(context.WithoutCancel(ctx), client.Claim{Lock: l.Name(), Token: l.Token()}, "it hangs")
		<-hang
		return err
	}))
	s.Start()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "a run after the one that hangs", func() bool { return runs.Load() > 1 })
}

func TestTickComesFromTheSchedule(t *testing.T) {
	monday := time.Date(2026, time.March, 2, 9, 30, 0, 0, time.UTC)
	tuesday, friday := monday.AddDate(0, 0, 1), monday.AddDate(0, 0, 4)
	var ticks schedule
	require.NoError(t, ticks.IsValid("30 9 * * 1-5", time.UTC, monday))
	for name, test := range map[string]struct{ now, want time.Time }{
		"on time":                  {tuesday, tuesday},
		"a little early":           {tuesday.Add(-200 * time.Millisecond), tuesday},
		"hours late":               {tuesday.Add(20 * time.Hour), tuesday},
		"asleep until the weekend": {friday.AddDate(0, 0, 2), friday},
	} {
		if got := ticks.due(monday, test.now); !got.Equal(test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

func TestTicksWhenSummerTimeBeginsAndEnds(t *testing.T) {
	for _, test := range []struct {
		zone, day, crontab string
		want               int
	}{
		{"America/New_York", "2026-03-08", "30 2 * * *", 1},
		{"America/New_York", "2026-11-01", "0 30 1 * * *", 1},
		{"Europe/Berlin", "2026-03-29", "30 2 * * *", 1},
		{"Europe/Berlin", "2026-10-25", "30 2 * * *", 1},
		{"America/Havana", "2026-03-08", "@daily", 1}, // it has no midnight
		{"America/Havana", "2026-11-01", "@daily", 1}, // it has two
		{"Europe/Berlin", "2026-03-29", "30 * * * *", 23},
		{"Europe/Berlin", "2026-10-25", "@hourly", 25},
	} {
		zone, err := time.LoadLocation(test.zone)
		require.NoError(t, err)
		day, err := time.Parse(time.DateOnly, test.day)
		require.NoError(t, err)
		var ticks schedule
		require.NoError(t, ticks.IsValid("CRON_TZ="+test.zone+" "+test.crontab, time.UTC, day))
		got := 0
		for tick := ticks.Next(day.AddDate(0, 0, -2)); tick.Before(day.AddDate(0, 0, 2)); tick = ticks.Next(tick) {
			if tick.In(zone).Format(time.DateOnly) == test.day {
				got++
			}
		}
		if got != test.want {
			t.Errorf("%q in %s on %s: got %d ticks, want %d", test.crontab, test.zone, test.day, got, test.want)
		}
	}
}

func TestBadSchedulesAreRefused(t *testing.T) {
	s, err := gocron.NewScheduler()
	require.NoError(t, err)
	defer s.Shutdown()
	if err := addJob(s, nil, "job", "@every 5s", report); err == nil {
		t.Error("@every: got no error, want one")
	}
	if err := addJob(s, nil, "job", "often", report); !errors.Is(err, gocron.ErrCronJobParse) {
		t.Errorf("no crontab: got %v, want %v", err, gocron.ErrCronJobParse)
	}
}
