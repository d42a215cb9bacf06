package main

import (
	"context"
	"fmt"
	"log"
	"strings"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
)

// maxSilence is how long a run may go without a write behind a fence, or a call of Progress. Then another replica takes over.
const maxSilence = time.Minute

// addJob schedules fn to run once for each tick of a crontab, in one of all the schedulers that
// have the job. The crontab may have a field for seconds. It is in UTC, unless it begins with CRON_TZ=.
// Do not start the job with RunNow: that run has no tick of its own. If fn stops early, it must return an error.
func addJob(s gocron.Scheduler, c *client.Client, name, crontab string, fn func(context.Context, time.Time, *client.Lock) error) error {
	if strings.Contains(crontab, "@every") {
		return fmt.Errorf("job %q: @every counts from each replica's own start: use a crontab such as \"*/5 * * * *\"", name)
	}
	var ticks schedule
	if err := ticks.IsValid(crontab, time.UTC, time.Now()); err != nil {
		return fmt.Errorf("job %q: %w", name, err)
	}

	var mu sync.Mutex
	latest := ticks.Next(time.Now())
	task := func(ctx context.Context) {
		mu.Lock()
		latest = ticks.due(latest, time.Now())
		tick := latest
		mu.Unlock()

		job := recipe.Job{Name: name, Tick: tick, Cron: crontab, MaxSilence: maxSilence}
		_, err := recipe.Once(ctx, c, job, func(ctx context.Context, l *client.Lock, tick time.Time) error { return fn(ctx, tick, l) })
		if err != nil && ctx.Err() == nil {
			log.Printf("job %q at %v: %v", name, tick, err)
		}
	}
	// The lock keeps runs apart. In gocron's singleton mode, one run that hangs would stop this replica for good.
	_, err := s.NewJob(gocron.CronJob(crontab, true), gocron.NewTask(task), gocron.WithCronImplementation(new(schedule)),
		gocron.WithName(name))
	return err
}
