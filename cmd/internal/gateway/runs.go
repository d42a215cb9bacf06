package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const startRunDescription = "Acquire the job's lock before this request, separately for each tick. " +
	"Run the job only if the response is 200. A 409 of type skipped includes the run that caused the skip, " +
	"which belongs to the same tick or a later one. The request is safe to retry."

const finishRunDescription = "Only the first outcome is recorded. Later requests return that outcome, so the request is safe to retry. " +
	"It does not release the lock."

type startRunInput struct {
	LockPath
	Holder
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

func (a *API) startRun(ctx context.Context, in *startRunInput) (*runOutput, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}
	tick, err := time.Parse(time.RFC3339, in.Tick)
	if err != nil {
		return nil, fmt.Errorf("%w %.60q: want a time such as 2026-01-31T02:00:00Z; in a URL, write + as %%2B",
			job.ErrInvalidTick, in.Tick)
	}
	holders, err := a.client.Holders(ctx, in.Lock)
	if err != nil {
		return nil, err
	}
	var owner string
	if len(holders) > 0 { // the fence refuses a caller that is not this holder
		owner = holders[0].Owner
	}
	started, err := job.Start(ctx, (*kv.KV)(records), job.Job{Name: in.Lock, Tick: tick, AtMostOnce: in.AtMostOnce}, owner)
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
	run, err := job.Finish(ctx, (*kv.KV)(records), result)
	if err != nil {
		return nil, err
	}
	return &runOutput{diagnose.RunOf(run.Run)}, nil
}
