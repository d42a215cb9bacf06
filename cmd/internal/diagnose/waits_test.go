package diagnose

import (
	"fmt"
	"slices"
	"testing"

	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// lockOf returns a lock that some sessions hold and others wait for.
func lockOf(name string, holders, waiters []int64) Lock {
	claims := func(leases []int64) (list []keys.Claim) {
		for _, lease := range leases {
			list = append(list, keys.Claim{Lock: name, Lease: lease, ClaimValue: keys.ClaimValue{
				Claimant: keys.Claimant{Owner: fmt.Sprint("p", lease)},
			}})
		}
		return list
	}
	return LockOf(inspect.Queue{Queue: keys.Queue{Name: name, Holders: claims(holders), Waiters: claims(waiters)}}, nil)
}

func graphOf(locks ...Lock) *Graph {
	g := NewGraph()
	for _, l := range locks {
		g.Add(l)
	}
	return g
}

func TestChains(t *testing.T) {
	type ids = []int64
	for _, c := range []struct {
		name     string
		locks    []Lock // the first is inspected
		waits    int
		deadlock []string
	}{
		{"no wait", []Lock{lockOf("a", ids{1}, ids{2})}, 0, nil},
		{"the longer chain", []Lock{
			lockOf("a", ids{1}, ids{9}), lockOf("b", ids{2}, ids{1}), lockOf("c", ids{3}, ids{1}), lockOf("d", ids{4}, ids{3}),
		}, 2, nil},
		{"two ways to one session", []Lock{
			lockOf("a", ids{1}, ids{9}), lockOf("b", ids{2, 3}, ids{1}), lockOf("c", ids{4}, ids{2, 3}),
		}, 2, nil},
		{"a cycle", []Lock{lockOf("a", ids{1}, ids{2}), lockOf("b", ids{2}, ids{1})}, 2, []string{"p1", "p2"}},
		{"a cycle through the second reader", []Lock{
			lockOf("a", ids{1, 2}, ids{3}), lockOf("b", ids{4}, ids{1}), lockOf("c", ids{3}, ids{2}),
		}, 2, []string{"p2", "p3"}},
		{"a chain into a cycle", []Lock{
			lockOf("a", ids{1}, ids{9}), lockOf("b", ids{4, 2}, ids{1, 3}), lockOf("c", ids{3}, ids{2}),
		}, 3, []string{"p2", "p3"}},
		{"tasks that take turns", []Lock{lockOf("a", ids{1}, ids{1})}, 0, nil},
		{"a cycle beside tasks that take turns", []Lock{
			lockOf("a", ids{1}, ids{1, 2}), lockOf("b", ids{2}, ids{2, 1}),
		}, 2, []string{"p1", "p2"}},
		{"tasks that may nest two locks", []Lock{lockOf("a", ids{1}, ids{1}), lockOf("b", ids{1}, ids{1})}, 0, []string{"p1"}},
		{"a wait beside such tasks", []Lock{
			lockOf("c", ids{1}, ids{2}), lockOf("a", ids{1}, ids{1}), lockOf("b", ids{1}, ids{1}),
		}, 0, nil},
		{"claims without a lease", []Lock{lockOf("a", ids{1}, ids{0}), lockOf("b", ids{0}, ids{1})}, 1, nil},
	} {
		graph := graphOf(c.locks...)
		chain := graph.chain(t.Context(), c.locks[0].Holders)
		r := Report{Lock: c.locks[0]}
		r.addChain(chain)
		r.addOwnWaits(graph)

		if len(chain) != c.waits || !slices.Equal(r.Deadlock, c.deadlock) {
			t.Errorf("%s: got %d waits and the deadlock %q, want %d and %q: %q",
				c.name, len(chain), r.Deadlock, c.waits, c.deadlock, r.Findings)
		}
	}
}
