package waitgraph

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// There are 30 groups of sessions. Each group shares five locks, and the previous group waits for all five.
// That makes 25 to the power of 30 chains.
func TestSearchIsLinear(t *testing.T) {
	const groups, size = 30, 5
	group := func(lock string, i int64) (claims []keys.Claim) {
		for j := range int64(size) {
			claims = append(claims, keys.Claim{Lock: lock, Lease: 1 + i*size + j})
		}
		return claims
	}

	graph := New()
	for i := range int64(groups) {
		for j := range size {
			lock := fmt.Sprint(i, "/", j)
			graph.Add(lock, group(lock, i+1), group(lock, i))
		}
	}

	s := newSearch(graph)
	chain := s.run(t.Context(), group("0/0", 1))
	if claims := 2 * size * groups * size; len(chain) != groups-1 || s.steps > claims {
		t.Errorf("got %d waits in %d steps, want %d in at most %d", len(chain), s.steps, groups-1, claims)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s = newSearch(graph)
	if chain := s.run(ctx, group("0/0", 1)); chain != nil || s.steps > 2*groups {
		t.Errorf("after its context has ended: got %d waits in %d steps, want none", len(chain), s.steps)
	}
}

// In each case, the sessions 1 and 2 hold "a" and "b", and seem to wait for each other.
func TestStuckLockExplainsACycle(t *testing.T) {
	for name, tc := range map[string]struct {
		claims string // a lock and a session each, in the order of their tokens; the first of each lock holds
		want   string // the locks that the chain from "a" waits for
	}{
		"both wait for a stuck lock":     {"z9 a1 z1 b2 z2 b1 a2", "b z"},
		"through a third session":        {"z9 m3 z3 a1 m1 b2 b1 a2", "m z"},
		"a deadlock":                     {"a1 b2 b1 a2", "b a"},
		"the other wait came later":      {"z9 a1 b2 b1 a2 z1", "b a"},
		"the other wait came before":     {"z9 z1 a1 b2 b1 a2", "b a"},
		"the other wait is out of order": {"A9 a1 A1 b2 b1 a2", "b a"},
		"the other holder is in it, too": {"z2 a1 b2 b1 z1 a2", "b a"},
	} {
		queues := map[string][]keys.Claim{}
		for i, claim := range strings.Fields(tc.claims) {
			lock := claim[:1]
			queues[lock] = append(queues[lock], keys.Claim{Lock: lock, Lease: int64(claim[1]), Token: fencing.Token(i + 1)})
		}
		graph := New()
		for _, lock := range strings.Fields("A a b m z") {
			if queue := queues[lock]; queue != nil {
				graph.Add(lock, queue[:1], queue[1:])
			}
		}

		var got []string
		for _, w := range graph.Chain(t.Context(), queues["a"][:1]) {
			got = append(got, w.Waiter.Lock)
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got the waits %q, want %q", name, got, tc.want)
		}
	}
}
