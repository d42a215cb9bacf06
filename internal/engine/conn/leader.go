package conn

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/internal/wait"
)

// The leader serves writes fastest, so a client that writes stays with it. A client that only renews and watches can use any
// member, and does not look for the new leader after an election, when the members must be free to serve the fleet's renewals:
//
//	known ──a move, or a renewal is answered by another member or in another term──▶ unknown
//	  ▲                                                                                │
//	  └──────────────── a member says that it leads ◀── a pause ◀── a write ───────────┘

const (
	// firstLookup is the delay after a client's first session, which keeps short-lived programs from looking for the leader.
	firstLookup = 100 * time.Millisecond

	// Later pauses outlast an election. They grow while no leader is found, since it may not be among the endpoints.
	minLookupPause = 2 * time.Second
	maxLookupPause = 16 * time.Second

	statusTimeout = time.Second
)

// memberInTerm identifies the member that answered, and its Raft term.
type memberInTerm struct{ id, term uint64 }

func memberOf(header *pb.ResponseHeader) memberInTerm {
	return memberInTerm{header.GetMemberId(), header.GetRaftTerm()}
}

// Generation returns a number that grows whenever the connection switches to another member. Streams that were opened
// earlier should then be reopened. Modulo the number of connected members, it is the index of the current one.
//
// A request notes the generation before it is sent. If a member hangs and many requests fail together, only the first
// of them still finds that generation, so the connection moves only once.
func (c *Conn) Generation() int64 { return c.generation.Load() }

// Failover moves on to the next member, unless another call has done so since generation.
func (c *Conn) Failover(generation int64) { c.move(generation, 1) }

// move moves on by n members, unless another call has moved since generation.
func (c *Conn) move(generation, n int64) {
	if n > 0 && c.generation.CompareAndSwap(generation, generation+n) {
		c.leader.Store(nil)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.signalMove()
	}
}

// UntilMove returns a context that ends when the connection switches to another member.
func (c *Conn) UntilMove() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.moved == nil {
		c.moved, c.endMoved = context.WithCancel(context.Background())
	}
	return c.moved
}

// signalMove ends the context returned by UntilMove. The caller holds c.mu.
func (c *Conn) signalMove() {
	if c.moved != nil {
		c.endMoved()
	}
	c.moved = nil
	c.member = 0
}

// NoteMember records which member answered an attempt of [Hedge]. This lets a client notice, without extra requests, that there
// was an election, or that the same generation now selects another member because one has connected or disconnected.
func (c *Conn) NoteMember(ctx context.Context, header *pb.ResponseHeader) {
	a, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok || a.n.Load() > 1 || a.generation != c.Generation() { // not a first attempt at the current member
		return
	}

	if leader := c.leader.Load(); leader != nil && *leader != memberOf(header) {
		c.leader.CompareAndSwap(leader, nil)
	}

	id := header.GetMemberId()
	c.streams.noteMember(id)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.member != 0 && c.member != id {
		c.signalMove()
	}
	c.member = id
}

// findLeaderIfUnknown makes FollowLeader look for the leader, unless the leader is already known. It is called before a
// write, and does not block.
func (c *Conn) findLeaderIfUnknown() {
	if c.leader.Load() == nil {
		select {
		case c.wrote <- struct{}{}:
		default:
		}
	}
}

// FollowLeader directs requests to the leader and, as long as the client writes, follows leader changes until ctx ends.
func (c *Conn) FollowLeader(ctx context.Context) {
	if len(c.Etcd.Endpoints()) < 2 { // there is no choice
		return
	}

	backoff := wait.Backoff{Min: minLookupPause, Max: maxLookupPause}
	for pause := firstLookup; wait.Sleep(ctx, pause) && c.CheckClusterID(ctx) == nil; pause = backoff.Next() {
		if c.selectLeader(ctx) {
			backoff.Reset()
		}

		select {
		case <-c.wrote: // this lookup covers all writes so far
		default:
		}
		select {
		case <-c.wrote:
		case <-ctx.Done():
		}
	}
}

// selectLeader asks each connected member once, and switches to the leader. If none of them is the leader, it
// stays with the current member and returns false.
func (c *Conn) selectLeader(ctx context.Context) (found bool) {
	generation := c.Generation()
	members := pb.NewMaintenanceClient(c.Etcd.ActiveConnection())
	for n := range int64(len(c.Etcd.Endpoints())) {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := members.Status(c.attempt(ctx, generation, n), &pb.StatusRequest{})
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			c.move(generation, n)
			c.leader.Store(new(memberOf(status.Header))) // if another call has moved meanwhile, the next renewal shows it
			return true
		}
	}
	return false
}
