package diagnose

import (
	"context"
	"slices"

	"github.com/fencelock/fencelock/client"
)

const (
	maxDepth     = 1000 // how far waits are followed from lock to lock
	longestChain = 20   // how many of them are reported
)

// wait is one link in a chain: a session waits for a lock that another one holds.
type wait struct {
	waiter client.Claim
	holder client.Claim
}

// graph says who waits for whom. Sessions and locks are both nodes: with edges from each
// waiter to each shared holder, its size would be quadratic.
type graph struct {
	waiters map[int64][]client.Claim  // by lease
	holders map[string][]client.Claim // by lock
}

func newGraph() *graph {
	return &graph{waiters: map[int64][]client.Claim{}, holders: map[string][]client.Claim{}}
}

func (g *graph) add(info client.LockInfo) {
	for _, w := range info.Waiters {
		if w.Lease != 0 { // claims without a lease have nothing in common
			g.waiters[w.Lease] = append(g.waiters[w.Lease], w)
			g.holders[info.Name] = info.Holders
		}
	}
}

// search is a depth-first search of a graph. It visits each session and each lock once, and
// stops at the first cycle.
type search struct {
	*graph
	sessions map[int64]*visit
	locks    map[string]*visit
	cycle    bool
	steps    int // edges followed
}

// visit is what the search knows of a node.
type visit struct {
	done   bool         // false: the node is on the path that is being followed
	length int          // the number of waits in the longest chain from here
	next   client.Claim // where that chain goes on: a session's waiting claim, or a lock's holder
}

// chain returns a chain of waits that starts with one of holders. It prefers a chain that
// leads into a cycle, and then the longest one. It returns nil if ctx ends.
func (s *search) chain(ctx context.Context, holders []client.Claim) (chain []wait) {
	s.sessions, s.locks = map[int64]*visit{}, map[string]*visit{}
	start := &visit{}
	s.visitHolders(ctx, start, holders, 0)
	if ctx.Err() != nil || !s.cycle && start.length == 0 {
		return nil
	}
	inChain := map[int64]bool{}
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
func (s *search) visitHolders(ctx context.Context, lock *visit, holders []client.Claim, depth int) {
	var best client.Claim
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

// followWaits finds out whether the holders wait for other locks, and the holders of
// those in turn. It reads all locks. Without the right to do so, it reports nothing.
func (r *Report) followWaits(ctx context.Context, c *client.Client) {
	s := search{graph: newGraph()}
	for info, err := range c.Locks(ctx, "") {
		if err != nil {
			return
		}
		s.add(info)
	}
	r.report(s.chain(ctx, r.Holders))
}

func (r *Report) report(chain []wait) {
	if len(chain) == 0 {
		return
	}
	first := len(r.Findings)
	for _, w := range chain[:min(len(chain), longestChain)] {
		r.find("%s waits for %s, which %s holds with token %v", who(w.waiter), Visible(w.waiter.Lock), who(w.holder), w.holder.Token)
	}
	r.Why = r.Findings[first]
	last := chain[len(chain)-1].holder
	cycle := slices.IndexFunc(chain, func(w wait) bool { return w.waiter.Lease == last.Lease })
	if cycle < 0 {
		return
	}
	for _, w := range chain[cycle:] {
		r.Deadlock = append(r.Deadlock, who(w.waiter))
	}
	r.find("these sessions wait for each other; if each holds and waits in the same task, this is a deadlock; "+
		"run: fencelock break %s --token %v", Visible(last.Lock), last.Token)
	r.Why = r.Findings[len(r.Findings)-1]
}
