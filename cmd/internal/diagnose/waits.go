package diagnose

import (
	"context"
	"strings"
)

const (
	maxDepth         = 1000 // how far waits are followed from lock to lock
	maxReportedWaits = 20
)

// wait is one link in a chain: a session waits for a lock that another one holds.
type wait struct {
	waiter Claim
	holder Claim
}

// Graph is a wait-for graph. Both sessions and locks are nodes: with an edge from each waiter to
// each shared holder, its size would be quadratic.
type Graph struct {
	waiters map[LeaseID][]Claim
	holders map[string][]Claim // by lock
	groups  map[string]bool    // that have workers, see [Partition]
}

// NewGraph returns an empty graph.
func NewGraph() *Graph {
	return &Graph{waiters: map[LeaseID][]Claim{}, holders: map[string][]Claim{}, groups: map[string]bool{}}
}

// Add adds the waits for a lock, which must not be a semaphore.
func (g *Graph) Add(l Lock) {
	if l.listsWorkers() {
		g.groups[strings.TrimSuffix(l.Name, workersSuffix)] = true
	}
	for _, w := range l.Waiters {
		if w.Lease != 0 { // claims without a lease have nothing in common
			g.waiters[w.Lease] = append(g.waiters[w.Lease], w)
			g.holders[l.Name] = l.Holders
		}
	}
}

// chain returns a chain of waits that starts with one of holders. It prefers a chain that leads
// into a cycle, and then the longest one. It returns nil if ctx ends.
func (g *Graph) chain(ctx context.Context, holders []Claim) []wait {
	return newSearch(g).run(ctx, holders)
}

// search is a depth-first search of a graph. It visits each session and each lock once, and
// stops at the first cycle.
type search struct {
	*Graph
	sessions map[LeaseID]*visit
	locks    map[string]*visit
	cycle    bool
	steps    int // edges followed
}

// visit is what the search knows of a node.
type visit struct {
	done   bool  // false: the node is on the path that is being followed
	length int   // the number of waits in the longest chain from here
	next   Claim // where that chain goes on: a session's waiting claim, or a lock's holder
}

func newSearch(g *Graph) *search {
	return &search{Graph: g, sessions: map[LeaseID]*visit{}, locks: map[string]*visit{}}
}

func (s *search) run(ctx context.Context, holders []Claim) (chain []wait) {
	start := &visit{}
	s.visitHolders(ctx, start, holders, 0)
	if ctx.Err() != nil || !s.cycle && start.length == 0 {
		return nil
	}
	inChain := map[LeaseID]bool{}
	for at := start.next.Lease; !inChain[at] && s.sessions[at] != nil && s.sessions[at].next.Lease != 0; {
		inChain[at] = true
		waiter := s.sessions[at].next
		holder := s.locks[waiter.Lock].next
		chain = append(chain, wait{waiter, holder})
		at = holder.Lease
	}
	return chain
}

// visitHolders finds the holder of a lock from which the longest chain starts.
func (s *search) visitHolders(ctx context.Context, lock *visit, holders []Claim, depth int) {
	var best Claim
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
	lock.next, lock.done = best, true
}

// visitSession returns the length of the longest chain that starts with a session.
func (s *search) visitSession(ctx context.Context, lease LeaseID, depth int) int {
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
		if s.UseOf(Lock{Name: w.Lock, Holders: s.holders[w.Lock]}) != "" {
			continue
		}
		s.steps++
		lock := s.locks[w.Lock]
		if lock == nil {
			lock = &visit{}
			s.locks[w.Lock] = lock
			s.visitHolders(ctx, lock, s.holders[w.Lock], depth+1)
		}
		if !lock.done { // it is on the path, or a cycle was found beyond it, or ctx has ended
			s.cycle, session.next = true, w
			return 0
		}
		if lock.length+1 > session.length {
			session.next, session.length = w, lock.length+1
		}
	}
	session.done = true
	return session.length
}

// cycleIn returns the waits at the end of a chain that form a cycle, if there is one.
func cycleIn(chain []wait) []wait {
	for i, w := range chain {
		if w.waiter.Lease == chain[len(chain)-1].holder.Lease {
			return chain[i:]
		}
	}
	return nil
}
