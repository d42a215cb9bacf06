package kvstore_test

import (
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// A member that is cut off from the others still answers transactions that it considers
// local and read-only. The handle sends no such transactions.
func TestMemberThatIsCutOffAdmitsNothing(t *testing.T) {
	t.Parallel()
	s := newStore(t, 3)
	leader := s.cluster.Leader(t.Context())
	follower := (leader + 1) % 3
	s.etcd = s.cluster.MemberClient(t, leader)

	there := connect(t, nil, client.Config{Endpoints: []string{s.cluster.Endpoint(follower)}})
	a := s.lockWith(there)
	owned, delegated := a.owned, a.delegatedTo(there)
	mustPut(t, owned, "k", "1")

	s.cluster.Isolate(follower)
	a.end()
	b := s.lockWith(connect(t, nil, client.Config{Endpoints: []string{s.cluster.Endpoint(leader)}}))
	mustPut(t, b.owned, "k", "2")

	// The reads go first, because they would not be sent while an earlier write is unanswered.
	var operating sync.WaitGroup
	for _, reads := range []bool{true, false} {
		for name, operate := range operations() {
			if reads != slices.Contains([]string{"get", "list", "advance", "update that only reads"}, name) {
				continue
			}
			for kind, handle := range map[string]kv.KV{"owned": owned, "delegated": delegated} {
				operating.Go(func() {
					if err := operate(briefly(t), handle); err == nil {
						t.Errorf("%s handle: %s was admitted by a member that is cut off", kind, name)
					}
				})
			}
		}
		operating.Wait()
	}

	if err := there.Check(briefly(t), a.sequencer()); !errors.Is(err, fencing.ErrUnavailable) {
		t.Errorf("check: got %v, want ErrUnavailable", err)
	}

	s.cluster.Heal(follower)
	s.cluster.WaitHealthy()
	_, err := owned.Get(t.Context(), "k")
	wantStale(t, err, a.token, b.token)
}
