package admin

import (
	"context"
	"errors"
)

// Apply carries out a plan, and calls progress after each step. It returns the changes that it has at least begun, in that
// order, also with an error. A new plan takes up the work of one that was interrupted.
//
// Apply returns [ErrConfiguredAdmin] only after it has dealt with all other users, so that this error does not leave any of
// them with their old rights.
func (c *Client) Apply(ctx context.Context, plan Plan, progress func(done, total int64)) (begun []Change, err error) {
	pending := map[string]Change{}
	for _, change := range plan.Changes {
		pending[change.User] = change
	}

	var refusals error
	for i, step := range plan.steps {
		err := step.run(ctx)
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
	return begun, refusals
}
