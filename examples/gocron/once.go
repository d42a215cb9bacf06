package main

import (
	"context"
	"fmt"
	"log"
	"strings"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// addJob schedules fn to run once for each tick of a crontab, in one of all the schedulers that
// have the job. The crontab may have a field for seconds. It is in UTC, unless it begins with CRON_TZ=.
// Do not start the job with RunNow: that run has no tick of its own.
func addJob(s gocron.Scheduler, c *client.Client, name, crontab string, fn func(context.Context, time.Time, *client.Lock) error) error {
	if strings.Contains(crontab, "@every") {
		return fmt.Errorf("job %q: @every counts from each replica's own start: use a crontab such as \"*/5 * * * *\"", name)
	}
	if !strings.Contains(crontab, "TZ=") {
		crontab = "CRON_TZ=UTC " + crontab // the same ticks on every host
	}
	schedule := gocron.NewDefaultCron(true)
	if err := schedule.IsValid(crontab, time.UTC, time.Now()); err != nil {
		return fmt.Errorf("job %q: %w", name, err)
	}

	tick := schedule.Next(time.Now())
	task := func(ctx context.Context) {
		tick = due(schedule, tick, time.Now())
		_, err := recipe.Once(ctx, c, recipe.Job{Name: name, Tick: tick}, func(ctx context.Context, l *client.Lock) error {
			return fn(ctx, tick, l)
		})
		if err != nil && ctx.Err() == nil {
			log.Printf("job %q at %v: %v", name, tick, err)
		}
	}
	// A singleton never runs beside itself, so tick needs no mutex. Ticks that pass during a run are left out.
	_, err := s.NewJob(gocron.CronJob(crontab, true), gocron.NewTask(task),
		gocron.WithName(name), gocron.WithSingletonMode(gocron.LimitModeReschedule))
	return err
}

// due follows the schedule from one of its ticks to the latest one that is due. gocron does not
// tell a task for which time it was scheduled, and each replica wakes at a slightly different one.
func due(schedule gocron.Cron, tick, now time.Time) time.Time {
	now = now.Round(time.Second) // a timer seems to fire early if the clock was set back a little
	for next := schedule.Next(tick); !next.IsZero() && !next.After(now); next = schedule.Next(next) {
		tick = next
	}
	return tick
}
