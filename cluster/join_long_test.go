//go:build long

package cluster_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

// The second member warns about a cluster of two, and the third does not.
func TestJoinWarnsOfTwo(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	for _, name := range []string{"second", "third"} {
		core, seen := observer.New(zap.WarnLevel)
		cfg := joinerConfig(t, name)
		cfg.Logger = zap.New(core)
		mustJoin(t, c, cfg)
		if got, want := seen.FilterMessageSnippet("two members:").Len() > 0, name == "second"; got != want {
			t.Errorf("the %s member warned: got %v, want %v", name, got, want)
		}
	}
}

// A learner was added but never started. Join continues from there, with a new ID,
// because the old one may have been used with a directory that is lost.
func TestJoinOfOneThatWasAdded(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	cfg := joinerConfig(t, "new")
	added, err := c.Client(t).MemberAddAsLearner(t.Context(), []string{"http://" + cfg.ListenPeer[0]})
	if err != nil {
		t.Fatal(err)
	}

	if m := mustJoin(t, c, cfg); m.ID() == added.Member.ID {
		t.Errorf("it has the id %x of the learner that was there", m.ID())
	}
	if got := memberRoles(t, c); len(got) != 2 {
		t.Errorf("members %v, want 2", got)
	}
}

// A learner was started but not promoted. Join continues from there, even if the learner
// was started in another way and the member at the given endpoint is gone.
func TestJoinOfALearner(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	cfg := joinerConfig(t, "new")

	ctx, cancel := context.WithCancel(t.Context())
	interrupted := cluster.Via{Endpoints: []string{startInterruptingProxy(t, c.Endpoint(0), cfg, cancel)}}
	if m, err := cluster.Join(ctx, cfg, interrupted); err == nil {
		closeMember(t, m)
		t.Fatal("a join that was interrupted after its start: got no error")
	}
	if got := memberRoles(t, c); !slices.Contains(got, "new learner") {
		t.Fatalf("members %v, want new to be a learner", got)
	}

	m, err := cluster.Join(t.Context(), cfg, cluster.Via{Endpoints: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatalf("join through a member that is gone: %v", err)
	}
	t.Cleanup(func() { closeMember(t, m) })
	if got := memberRoles(t, c); !slices.Contains(got, "new voter") {
		t.Errorf("members %v, want new to vote", got)
	}
}

// Two members join at once, although the cluster allows only one learner at a time.
func TestTwoJoin(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)

	var joining sync.WaitGroup
	for _, name := range []string{"one", "two"} {
		cfg := joinerConfig(t, name)
		joining.Go(func() {
			m, err := cluster.Join(t.Context(), cfg, via(c))
			if err != nil {
				t.Errorf("join %s: %v", name, err)
				return
			}
			t.Cleanup(func() { closeMember(t, m) })
		})
	}
	joining.Wait()

	if got := memberRoles(t, c); len(got) != 3 || strings.Contains(strings.Join(got, ","), "learner") {
		t.Errorf("members %v, want three voters", got)
	}
}
