//go:build release

package robustness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/servers"
)

// stepRevisions is how many revisions the traffic writes before the first fault, during each fault, and after each.
const stepRevisions = 200

// fault takes one member away, and brings it back.
type fault struct {
	name     string
	leader   bool // whether it hits the leader, or a follower
	do, undo func(*servers.Server) error
}

var (
	pauseLeader   = fault{"pause the leader", true, (*servers.Server).Pause, (*servers.Server).Resume}
	pauseFollower = fault{"pause a follower", false, (*servers.Server).Pause, (*servers.Server).Resume}
	killLeader    = fault{"kill the leader", true, (*servers.Server).Crash, restart}
	killFollower  = fault{"kill a follower", false, (*servers.Server).Crash, restart}
)

func restart(s *servers.Server) error { return s.Launch() }

// inject injects the faults one after another, in an order that follows from the seed. The traffic must be running.
//
// It returns an error unless each fault has really happened: the other two members have a leader and go on writing,
// the victim does not answer, and afterwards it catches up with them.
func (c *cluster) inject(ctx context.Context, t *testing.T, faults []fault) error {
	random := rand.New(rand.NewPCG(*seed, 0))
	before, err := c.advance(ctx, c.members)
	if err != nil {
		return fmt.Errorf("before the first fault: %w", err)
	}

	for _, i := range random.Perm(len(faults)) {
		f, victim := faults[i], before.leader
		if !f.leader {
			victim = c.without(before.leader)[random.IntN(2)]
		}
		before, err = c.injectOne(ctx, t, f, victim, before)
		if err != nil {
			return fmt.Errorf("%s (%s): %w", f.name, victim.name, err)
		}
	}
	return nil
}

func (c *cluster) injectOne(ctx context.Context, t *testing.T, f fault, victim *member, before view) (after view, err error) {
	began := time.Now()
	others := c.without(victim)
	if err := f.do(victim.process); err != nil {
		return after, err
	}

	during, err := c.advance(ctx, others)
	if err != nil {
		return after, fmt.Errorf("the other members: %w", err)
	}
	if f.leader && during.term <= before.term {
		return after, fmt.Errorf("got term %d, want a later one than %d", during.term, before.term)
	}
	if _, err := c.status(ctx, victim); err == nil {
		return after, fmt.Errorf("got an answer from %s, want none", victim.name)
	}

	if err := f.undo(victim.process); err != nil {
		return after, err
	}
	lasted := time.Since(began)

	after, err = c.advance(ctx, c.members)
	if err != nil {
		return after, fmt.Errorf("afterwards: %w", err)
	}
	t.Logf("%s (%s) for %.1f s: from term %d and revision %d to term %d and revision %d",
		f.name, victim.name, lasted.Seconds(), before.term, before.revision, after.term, after.revision)
	return after, nil
}

func (c *cluster) without(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
}
