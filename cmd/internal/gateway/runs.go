package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"
	_ "time/tzdata" // zones must work on a member without a zone database

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const startRunDescription = "Acquire the job's lock before this request, separately for each tick. " +
	"Run the job only if the response is 200. A 409 of type skipped includes the run that caused the skip, " +
	"which belongs to the same tick or a later one, or to an earlier one if a restore has undone the runs since. " +
	"Pass the job's schedule too, so that the cluster knows when the job is overdue. The request is safe to retry."

const finishRunDescription = "Only the first outcome is recorded. Later requests return that outcome, so the request is safe to retry. " +
	"It does not release the lock."

const tickDescription = "Call this when your scheduler fires, before you wait for the job's lock, and pass the tick to start-run. " +
	"It changes nothing. The caller's clock decides, because that is the clock that its scheduler follows."

// Schedule is the schedule of a job, as query parameters.
type Schedule struct {
	Cron  string `query:"cron" doc:"The cron expression that starts the job: five fields, or six if the first is for seconds."`
	Every string `query:"every" doc:"The job's period, instead of cron: seconds, or as in 5m or 7d. It must divide the next larger unit, or be 1 or 7 days."`
	Zone  string `query:"zone" doc:"The time zone of the schedule, such as Europe/Berlin. The default is UTC."`
}

func (s Schedule) parse() (_ job.Schedule, err error) {
	var zone *time.Location
	if s.Zone != "" {
		zone, err = job.LoadZone(s.Zone)
		if err != nil {
			return job.Schedule{}, err
		}
	}
	if s.Every == "" {
		return job.NewSchedule(0, s.Cron, zone)
	}

	every := s.Every
	if _, err := strconv.Atoi(every); err == nil {
		every += "s"
	}
	period, err := input.Duration(every)
	if err != nil || period == 0 {
		return job.Schedule{}, fmt.Errorf("%w: the period is %.40q: want 1s to 7 days, as in 30, 5m or 7d", job.ErrInvalidTick, s.Every)
	}
	return job.NewSchedule(period, s.Cron, zone)
}

type tickInput struct {
	Schedule
	Now     string `query:"now" required:"true" doc:"The time on the caller's clock: RFC 3339."`
	Offsets []int  `query:"utc_offsets" doc:"The UTC offsets of the caller's host in winter and summer, in seconds. If they make UTC an unsafe default, zone is required."`
}

// Tick is the tick that a caller should run.
type Tick struct {
	Tick time.Time `json:"tick" doc:"The most recent scheduled time, or the next if the caller is up to 5 s early. It has the offset of the schedule's zone."`
	Wait int64     `json:"wait" doc:"The time between this tick and the next, in seconds. Wait no longer than that for the lock."`
}

type tickOutput struct{ Body Tick }

type startRunInput struct {
	LockPath
	Holder
	Schedule
	Tick       string `query:"tick" required:"true" doc:"The time for which the run is scheduled: RFC 3339, in whole seconds."`
	AtMostOnce bool   `query:"at_most_once" doc:"Do not retry the tick if its run fails or is interrupted."`
}

type finishRunInput struct {
	LockPath
	Holder
	Outcome keys.Outcome `query:"outcome" required:"true" enum:"succeeded,failed" doc:"After a success, the tick never starts again."`
	Error   string       `query:"error" doc:"Why the run failed. It is truncated to 1,024 bytes."`

	NeverRan bool `query:"never_ran" doc:"With outcome=failed: the job was not started, so the tick is not used up, even with at_most_once."`
}

type runOutput struct{ Body diagnose.Run }

func (a *API) tick(_ context.Context, in *tickInput) (*tickOutput, error) {
	schedule, err := in.parse()
	if err != nil {
		return nil, err
	}

	now, err := parseJobTime(in.Now)
	if err != nil {
		return nil, err
	}
	if now.Unix() <= 0 || time.Until(now) > job.MaxTickAhead {
		return nil, fmt.Errorf("%w: the caller's clock shows %s, which is far from this member's",
			job.ErrInvalidTick, now.Format(time.RFC3339))
	}

	tick, wait, err := schedule.Resolve(time.Time{}, now, in.Offsets)
	if err != nil {
		return nil, err
	}
	return &tickOutput{Tick{Tick: tick, Wait: int64(wait / time.Second)}}, nil
}

func parseJobTime(text string) (time.Time, error) {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, fmt.Errorf("%w %.60q: want a time such as 2026-01-31T02:00:00Z; in a URL, write + as %%2B",
			job.ErrInvalidTick, text)
	}
	return t, nil
}

func (a *API) startRun(ctx context.Context, in *startRunInput) (*runOutput, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}

	tick, err := parseJobTime(in.Tick)
	if err != nil {
		return nil, err
	}
	schedule, err := in.Schedule.parse()
	if err != nil {
		return nil, err
	}

	holders, err := a.client.Holders(ctx, in.Lock)
	if err != nil {
		return nil, err
	}
	var owner string
	if len(holders) > 0 { // the fence refuses a caller that is not this holder
		owner = holders[0].Owner
	}

	started, err := job.Start(ctx, records, job.Job{Name: in.Lock, Schedule: schedule, Tick: tick, AtMostOnce: in.AtMostOnce}, owner)
	if err != nil {
		return nil, err
	}

	run := diagnose.RunOf(started.Run)
	if started.Skipped {
		p := newProblem(http.StatusConflict, "skipped", run.WhySkipped(tick)+". Do not run the job, and release the lock")
		p.Run = &run
		return nil, p
	}
	return &runOutput{run}, nil
}

func (a *API) finishRun(ctx context.Context, in *finishRunInput) (*runOutput, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}

	var result error
	switch {
	case in.Outcome == keys.Failed && in.NeverRan:
		result = fmt.Errorf("%w: %s", job.ErrNeverRan, cmp.Or(in.Error, "the runner gave no reason"))
	case in.Outcome == keys.Failed:
		result = errors.New(in.Error)
	case in.Error != "" || in.NeverRan:
		return nil, newProblem(http.StatusBadRequest, "outcome",
			"a successful run cannot have error or never_ran: omit them, or pass outcome=failed")
	}

	run, err := job.Finish(ctx, records, result)
	if err != nil {
		return nil, err
	}
	return &runOutput{diagnose.RunOf(run.Run)}, nil
}
