package conn

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/internal/wait"
)

// The leader serves writes fastest, so a client that writes stays with it. Any member will do for a client that only
// renews and watches. After an election, a fleet of those must keep the members free for its renewals, so it asks nothing:
//
//	known ──a move, or a renewal is answered by another member or in another term──▶ unknown
//	  ▲                                                                                │
//	  └──────────────── a member says that it leads ◀── a pause ◀── a write ───────────┘

const (
	// firstLookup is the pause after a client's first session, so that short-lived programs do not look for the leader.
	firstLookup = 100 * time.Millisecond

	// Later pauses outlast an election. They grow while no leader is found, since it may not be among the endpoints.
	minLookupPause = 2 * time.Second
	maxLookupPause = 16 * time.Second

	statusTimeout = time.Second
)

// memberInTerm identifies who has answered, and under which leader.
type memberInTerm struct{ id, term uint64 }

func memberOf(header *pb.ResponseHeader) memberInTerm {
	return memberInTerm{header.GetMemberId(), header.GetRaftTerm()}
}

// Generation returns a number that changes whenever another member takes over. Streams that
// were started before should then be started again.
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

// Moved returns a channel that is closed when another member takes over.
func (c *Conn) Moved() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.moved == nil {
		c.moved = make(chan struct{})
	}
	return c.moved
}

// signalMove closes the channel of Moved. The caller holds c.mu.
func (c *Conn) signalMove() {
	if c.moved != nil {
		close(c.moved)
	}
	c.moved, c.member = nil, 0
}

// NoteMember notes who has answered an attempt of [Hedge]. That is how a client notices an election
// without asking, and that the same generation now selects another member, since one has come or gone.
func (c *Conn) NoteMember(ctx context.Context, header *pb.ResponseHeader) {
	a, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok || c.config.Etcd != nil || a.n.Load() > 1 || a.generation != c.Generation() { // not a first attempt at the current member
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

// noteWrite makes FollowLeader look for the leader, unless that is known.
func (c *Conn) noteWrite() {
	if c.leader.Load() == nil {
		select {
		case c.wrote <- struct{}{}:
		default:
		}
	}
}

// FollowLeader moves the requests to the leader, and does so again for a client that writes, until ctx ends.
func (c *Conn) FollowLeader(ctx context.Context) {
	if c.config.Etcd != nil || len(c.Etcd.Endpoints()) < 2 { // there is no choice
		return
	}
	backoff := wait.Backoff{Min: minLookupPause, Max: maxLookupPause}
	for pause := firstLookup; wait.Sleep(ctx, pause) && c.CheckCluster(ctx) == nil; pause = backoff.Next() {
		if c.selectLeader(ctx) {
			backoff.Reset()
		}
		select {
		case <-c.wrote: // this lookup has served the writes so far
		default:
		}
		select {
		case <-c.wrote:
		case <-ctx.Done():
		}
	}
}

// selectLeader asks each connected member once, and selects the leader. If none of them leads, it
// stays with the current one, and returns false.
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
