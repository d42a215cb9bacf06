package admin

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

// Apply carries out a plan, and calls progress after each step. It returns the changes that it has at least begun, in that
// order, also with an error. A new plan takes up the work of one that was interrupted.
//
// If the plan is paced, Apply pauses after each step for as long as the step took. That leaves the members at least half
// of their time for other clients, however fast they are.
//
// Apply returns [ErrConfiguredAdmin] only after it has dealt with all other users, so that this error does not leave any of
// them with their old rights.
func (c *Client) Apply(ctx context.Context, plan Plan, progress func(done, total int64)) (begun []Change, err error) {
	pending := map[string]Change{}
	for _, change := range plan.Changes {
		pending[change.User] = change
	}

	refusals := plan.Refusals // members can add to them, since they need not all have the same settings
	var pause time.Duration
	for i, step := range plan.steps {
		if plan.Paced && !wait.Sleep(ctx, pause) {
			return begun, ctx.Err()
		}

		began := time.Now()
		err := step.run(ctx)
		pause = time.Since(began)
		if errors.Is(err, ErrConfiguredAdmin) {
			refusals = errors.Join(refusals, err)
		} else if err != nil {
			return begun, err
		} else if change, ok := pending[step.user]; ok {
			begun = append(begun, change)
			delete(pending, step.user)
		}
		progress(int64(i+1), int64(len(plan.steps)))
	}

	for _, change := range plan.Changes { // a user who only shares a role has no step
		if _, ok := pending[change.User]; ok && !slices.ContainsFunc(plan.steps, func(s step) bool { return s.user == change.User }) {
			begun = append(begun, change)
		}
	}
	return begun, refusals
}
