package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// rewriteTimeout limits a compaction, or the defragmentation of one member. The largest database that etcd
// recommends, 8 GiB, takes a minute or two.
const rewriteTimeout = 10 * time.Minute

// Defragmented is the result of defragmenting one member.
type Defragmented struct {
	State       // the member's state before defragmentation
	After int64 // database size afterward, in bytes
	Took  time.Duration
}

// defragment defragments the members of a full store one by one, the leader last. Scheduled
// defragmentation cannot interfere, because its lock needs a lease, and a full store grants no leases.
func (c *Client) defragment(ctx context.Context) ([]Defragmented, error) {
	states, err := c.surveyAll(ctx)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(states, func(s State) bool { return s.Leader }); i >= 0 {
		states = slices.Concat(states[:i], states[i+1:], states[i:i+1])
	}

	var results []Defragmented
	for _, s := range states {
		result, err := c.defragmentMember(ctx, s)
		op := "defragment member " + s.String()
		switch {
		case isAny(err, rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty):
			return nil, c.explain(op, err, mayWrite)
		case err != nil:
			return nil, fmt.Errorf("%s: %w", op, err)
		}
		results = append(results, result)
	}
	return results, nil
}

// defragmentMember makes a member step down if it is the leader, defragments it, and waits until it responds again.
func (c *Client) defragmentMember(ctx context.Context, member State) (Defragmented, error) {
	ctx, cancel := context.WithTimeout(ctx, rewriteTimeout)
	defer cancel()

	states, err := c.surveyAll(ctx)
	if err != nil {
		return Defragmented{}, err
	}
	if err := c.stepDown(ctx, states, member.ID); err != nil {
		return Defragmented{}, err
	}

	began := time.Now()
	if _, err := c.etcd.Defragment(ctx, member.Endpoint); err != nil {
		return Defragmented{}, err
	}
	after, err := c.etcd.Status(ctx, member.Endpoint)
	if err != nil {
		return Defragmented{}, err
	}
	return Defragmented{State: member, After: after.DbSize, Took: time.Since(began)}, nil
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
			return nil, fmt.Errorf("member %s does not answer; start it, replace it or remove it, then try again; "+
				"see docs/operations/runbook.md#a-member-is-dead-while-the-store-is-full", s)
		}
	}
	return states, nil
}
