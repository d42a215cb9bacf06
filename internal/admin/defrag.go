package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/internal/defrag"
)

// DefragLease is the ID of a lease that exists while a member is being defragmented.
const DefragLease = defrag.LeaseID

// Defragmented is the result of defragmenting one member.
type Defragmented struct {
	State         // as it was before
	After   int64 // bytes of its database now
	Took    time.Duration
	Skipped bool // there was not enough to gain
}

// Defragment defragments the members one by one, the leader last and after it has stepped down.
// Unless all is set, it skips members whose database is more than half full. If it fails, it also
// returns the members that it has finished.
func (c *Client) Defragment(ctx context.Context, all bool) ([]Defragmented, error) {
	states, err := c.surveyAll(ctx)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(states, func(s State) bool { return s.Leader }); i >= 0 {
		states = slices.Concat(states[:i], states[i+1:], states[i:i+1])
	}
	var results []Defragmented
	for _, s := range states {
		result := Defragmented{State: s, After: s.DBSize, Skipped: true}
		if all || float64(s.DBSize-s.DBInUse) >= defrag.Share*float64(s.DBSize) {
			result, err = c.defragmentMember(ctx, s)
			if err != nil {
				return results, err
			}
		}
		results = append(results, result)
	}
	return results, nil
}

// defragmentMember returns when the member answers again.
func (c *Client) defragmentMember(ctx context.Context, member State) (Defragmented, error) {
	result := Defragmented{State: member}
	ctx, cancel := context.WithTimeout(ctx, defrag.MaxDuration)
	defer cancel()
	err := defrag.Job{
		Leases:     pb.NewLeaseClient(c.etcd.ActiveConnection()),
		Wait:       c.timeout,
		Poll:       retryDelay,
		EvenIfFull: true, // the members cannot take the lock either
		StepDown: func(ctx context.Context) error {
			states, err := c.surveyAll(ctx)
			if err != nil {
				return err
			}
			return c.stepDown(ctx, states, member.ID)
		},
		Rewrite: func(ctx context.Context) error {
			began := time.Now()
			if _, err := c.etcd.Defragment(ctx, member.Endpoint); err != nil {
				return err
			}
			after, err := c.etcd.Status(ctx, member.Endpoint)
			if err != nil {
				return err
			}
			result.After, result.Took = after.DbSize, time.Since(began)
			return nil
		},
	}.Run(ctx)

	op := "defragment member " + member.String()
	switch {
	case isAny(err, rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty):
		return result, c.explain(op, err, mayWrite)
	case err != nil:
		return result, fmt.Errorf("%s: %w", op, err)
	}
	return result, nil
}

// surveyAll returns the state of every member, or an error if one of them does not answer.
func (c *Client) surveyAll(ctx context.Context) ([]State, error) {
	list, err := c.Members(ctx)
	if err != nil {
		return nil, err
	}
	states := c.Survey(ctx, list)
	for _, s := range states {
		if !s.Reachable {
			return nil, fmt.Errorf("member %s does not answer; start it or remove it, then try again", s)
		}
	}
	return states, nil
}
