package admission

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// maxWaiting is how many logins can wait in a queue: a minute's work for one slot.
const maxWaiting = 1000

// errQueueFull has the code for which etcd's client tries another member.
var errQueueFull = status.Error(codes.Unavailable, "too many logins are waiting at this member")

// fairQueue is a semaphore that serves its waiters by hierarchical round robin. Each waiter
// names a path, such as address, user, connection. Addresses take turns; the users of an address
// share its turns, and so on. However many waiters one branch has, it delays another by one turn.
type fairQueue struct {
	mu   sync.Mutex
	free int // slots; 0 while anybody waits
	root node
}

// node is a branch of the queue, or a waiter. A branch exists only while it has waiters.
type node struct {
	name     string
	parent   *node
	children []*node    // the first one has the next turn
	waiters  int        // in and below this node
	done     chan error // of a waiter: nil when it has a slot; buffered
}

func newFairQueue(slots int) *fairQueue { return &fairQueue{free: slots} }

// acquire waits for a slot. If the queue overflows, the newest waiter of the busiest branch gets
// errQueueFull. All paths must have the same length.
func (q *fairQueue) acquire(ctx context.Context, path ...string) error {
	q.mu.Lock()
	if q.free > 0 {
		q.free--
		q.mu.Unlock()
		return nil
	}
	waiter := q.root.add(path)
	if q.root.waiters > maxWaiting {
		q.root.busiest().finish(errQueueFull)
	}
	q.mu.Unlock()

	select {
	case err := <-waiter.done:
		return err
	case <-ctx.Done():
	}
	q.mu.Lock()
	if waiter.waiters > 0 { // it has not been served in the meantime
		waiter.finish(status.FromContextError(ctx.Err()).Err())
	}
	q.mu.Unlock()
	return <-waiter.done
}

// release passes a slot to the waiter whose turn it is.
func (q *fairQueue) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.root.waiters == 0 {
		q.free++
		return
	}
	q.root.rotate().finish(nil)
}

// add adds a waiter at the end of a path.
func (n *node) add(path []string) *node {
	n.waiters++
	if len(path) == 0 {
		waiter := &node{parent: n, waiters: 1, done: make(chan error, 1)}
		n.children = append(n.children, waiter)
		return waiter
	}
	i := slices.IndexFunc(n.children, func(child *node) bool { return child.name == path[0] })
	if i < 0 {
		i = len(n.children)
		n.children = append(n.children, &node{name: path[0], parent: n})
	}
	return n.children[i].add(path[1:])
}

// rotate returns the waiter whose turn it is, and moves its branches behind their siblings.
func (n *node) rotate() *node {
	if n.done != nil {
		return n
	}
	first := n.children[0]
	n.children = append(n.children[1:], first)
	return first.rotate()
}

// busiest returns the newest waiter of the branch that has the most.
func (n *node) busiest() *node {
	if n.done != nil {
		return n
	}
	newestFirst := slices.Clone(n.children)
	slices.Reverse(newestFirst)
	return slices.MaxFunc(newestFirst, func(a, b *node) int { return cmp.Compare(a.waiters, b.waiters) }).busiest()
}

// finish removes a waiter, with the branches that become empty, and gives it its result.
func (n *node) finish(err error) {
	for at := n; at != nil; at = at.parent {
		at.waiters--
		if at.waiters == 0 && at.parent != nil {
			at.parent.children = slices.DeleteFunc(at.parent.children, func(child *node) bool { return child == at })
		}
	}
	n.done <- err
}
