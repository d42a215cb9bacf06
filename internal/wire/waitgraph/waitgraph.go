// Package waitgraph finds sessions that wait for each other's locks. Both the members' metrics and
// the user-facing views use it, so that they agree on which locks are stuck.
//
// A queue with waiters is stuck in one of two ways. Either the holder that blocks it is stale, which
// [keys.Rule.Blocker] decides, or its holder leads into a deadlock, see [Graph.Deadlock].
package waitgraph

import (
	"context"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	maxDepth = 1000 // how far waits are followed from lock to lock

	// deadlockAfter is how long a cycle of waits must have lasted before its locks count as stuck. A
	// client takes all its locks in one session, even for unrelated tasks, so short cycles are normal.
	deadlockAfter = 30 * time.Second
)

// Wait is one link in a chain: Held is not released because Waiter waits for a lock that Holder has.
type Wait struct {
	Held   keys.Claim // of the waiter's session, or of one of its [keys.OuterSessions]
	Waiter keys.Claim
	Holder keys.Claim
}

// Graph is a wait-for graph. Both sessions and locks are nodes: with an edge from each waiter to
// each shared holder, its size would be quadratic.
type Graph struct {
	waiters map[int64][]keys.Claim  // keyed by each session that the wait holds up
	holders map[string][]keys.Claim // keyed by lock name
	own     map[int64][]string      // see OwnWaits
}

// New returns an empty graph.
func New() *Graph {
	return &Graph{waiters: map[int64][]keys.Claim{}, holders: map[string][]keys.Claim{}, own: map[int64][]string{}}
}

// Add adds the waits for a lock, which must not be a semaphore.
func (g *Graph) Add(lock string, holders, waiters []keys.Claim) {
	for _, w := range waiters {
		switch {
		case w.Lease == 0: // claims without a lease have nothing in common
		case len(holders) == 1 && holders[0].Lease == w.Lease:
			if keys.PurposeOf(holders) == "" {
				g.own[w.Lease] = append(g.own[w.Lease], lock)
			}
		default:
			for _, session := range append(keys.OuterSessionsIn(w.Labels), w.Lease) {
				g.waiters[session] = append(g.waiters[session], w)
			}
			g.holders[lock] = holders
		}
	}
}

// OwnWaits returns the locks that a session both holds and waits for, in the order of their names. Usually its tasks
// just take turns. Such waits are not part of any chain, because each would be a cycle, and could hide a real one.
func (g *Graph) OwnWaits(lease int64) []string {
	return slices.Compact(slices.Sorted(slices.Values(g.own[lease])))
}

// Chain returns a chain of waits that starts with one of holders. It prefers a chain that leads
// into a cycle, and then the longest one. It returns nil if ctx ends.
//
// A cycle of sessions need not be one of tasks. If one account is stuck, the transfers that wait for it hold their other
// accounts, and two clients with several transfers each soon seem to wait for each other. So if the way to a stuck lock
// explains the holder's wait just as well, Chain returns that.
func (g *Graph) Chain(ctx context.Context, holders []keys.Claim) []Wait {
	chain := newSearch(g).run(ctx, holders)

	var closed fencing.Token // when the last wait of the cycle began; a later wait cannot have caused it
	for _, w := range CycleIn(chain) {
		closed = max(closed, w.Waiter.Token)
	}
	if closed == 0 {
		return chain
	}

	if ordered := g.orderedChain(ctx, holders, closed, map[string]bool{}); ordered != nil {
		return ordered
	}
	return chain
}

// orderedChain returns a chain that keeps the order of the names, as calls for several locks do, and ends at a holder
// who waits for nothing. It follows only waits that began before the given token, and returns nil if there is no such chain.
func (g *Graph) orderedChain(ctx context.Context, holders []keys.Claim, before fencing.Token, visited map[string]bool) []Wait {
	for _, held := range holders {
		for _, w := range g.waiters[held.Lease] {
			next := g.holders[w.Lock]
			follows := held.Lock < w.Lock && held.Token < w.Token && w.Token < before
			if !follows || visited[w.Lock] || keys.PurposeOf(next) != "" || ctx.Err() != nil {
				continue
			}
			visited[w.Lock] = true

			if i := slices.IndexFunc(next, func(h keys.Claim) bool { return len(g.waiters[h.Lease]) == 0 }); i >= 0 {
				return []Wait{{Held: held, Waiter: w, Holder: next[i]}}
			}
			if rest := g.orderedChain(ctx, next, before, visited); rest != nil {
				return append([]Wait{{Held: held, Waiter: w, Holder: rest[0].Held}}, rest...)
			}
		}
	}
	return nil
}

// Deadlock returns the cycle of waits that the holders of a lock lead into, if it has lasted for 30 s. It
// returns nil if there is no such cycle, if waiting is normal for the lock (see [keys.Purpose]), or if ctx ends.
func (g *Graph) Deadlock(ctx context.Context, holders []keys.Claim) []Wait {
	if keys.PurposeOf(holders) != "" {
		return nil
	}

	cycle := CycleIn(g.Chain(ctx, holders))
	recent := func(w Wait) bool { return time.Since(w.Waiter.Since) < deadlockAfter }
	takeTurns := len(cycle) == 1 && cycle[0].Waiter.Lease == cycle[0].Holder.Lease // a reader and a writer of one client
	if takeTurns || slices.ContainsFunc(cycle, recent) {
		return nil
	}
	return cycle
}

// search is a depth-first search of a graph. It visits each session and each lock once, and
// stops at the first cycle.
type search struct {
	*Graph
	sessions map[int64]*visit
	locks    map[string]*visit
	cycle    bool
	steps    int // edges followed
}

// visit is what the search knows of a node.
type visit struct {
	done   bool       // false while the node is on the current path
	length int        // the number of waits in the longest chain from here
	next   keys.Claim // the next link in that chain: a session's waiting claim, or a lock's holder
}

func newSearch(g *Graph) *search {
	return &search{Graph: g, sessions: map[int64]*visit{}, locks: map[string]*visit{}}
}

func (s *search) run(ctx context.Context, holders []keys.Claim) (chain []Wait) {
	start := &visit{}
	s.visitHolders(ctx, start, holders, 0)
	if ctx.Err() != nil || (!s.cycle && start.length == 0) {
		return nil
	}

	inChain := map[int64]bool{}
	for held := start.next; !inChain[held.Lease]; {
		session := s.sessions[held.Lease]
		if session == nil || session.next.Lease == 0 {
			break
		}

		inChain[held.Lease] = true
		holder := s.locks[session.next.Lock].next
		chain = append(chain, Wait{Held: held, Waiter: session.next, Holder: holder})
		held = holder
	}
	return chain
}

// visitHolders finds the holder of a lock from which the longest chain starts.
func (s *search) visitHolders(ctx context.Context, lock *visit, holders []keys.Claim, depth int) {
	var best keys.Claim
	for i, h := range holders {
		s.steps++
		lock.next = h // if the search comes back to this lock, the cycle goes through h
		length := s.visitSession(ctx, h.Lease, depth)
		if s.cycle || ctx.Err() != nil {
			return
		}
		if i == 0 || length > lock.length {
			best, lock.length = h, length
		}
	}

	lock.next = best
	lock.done = true
}

// visitSession returns the length of the longest chain that starts with a session.
func (s *search) visitSession(ctx context.Context, lease int64, depth int) int {
	if known := s.sessions[lease]; known != nil {
		s.cycle = !known.done
		return known.length
	}

	session := &visit{}
	s.sessions[lease] = session
	for _, w := range s.waiters[lease] {
		if depth == maxDepth {
			break
		}
		if keys.PurposeOf(s.holders[w.Lock]) != "" {
			continue
		}

		s.steps++
		lock := s.locks[w.Lock]
		if lock == nil {
			lock = &visit{}
			s.locks[w.Lock] = lock
			s.visitHolders(ctx, lock, s.holders[w.Lock], depth+1)
		}
		if !lock.done { // the lock is on the path, a cycle was found beyond it, or ctx has ended
			s.cycle = true
			session.next = w
			return 0
		}

		if lock.length+1 > session.length {
			session.next, session.length = w, lock.length+1
		}
	}

	session.done = true
	return session.length
}

// CycleIn returns the waits at the end of a chain that form a cycle, if there is one.
func CycleIn(chain []Wait) []Wait {
	for i, w := range chain {
		if w.Held.Lease == chain[len(chain)-1].Holder.Lease {
			return chain[i:]
		}
	}
	return nil
}
