package conn

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/internal/wait"
)

// A client asks the members who leads soon after its first session, but not at once, so that
// short-lived programs do not pay for it. From then on, it asks only after something has changed,
// and waits for as long as an election takes: until then, a fleet's questions would only delay its renewals.
const (
	askMembersFirst = 100 * time.Millisecond
	askMembersAgain = 2 * time.Second
	askMembersTries = 3 // with pauses that double
	statusTimeout   = time.Second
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
		c.mu.Lock()
		defer c.mu.Unlock()
		c.signalMove()
	}
}

// Moved returns a channel that is closed when another member takes over, or after an election.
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
	c.moved, c.member = nil, memberInTerm{}
}

// NoteFailure notes that a stream to the current member has failed: the leader may have died.
func (c *Conn) NoteFailure() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.signalMove()
}

// NoteMember notes who has answered an attempt of [Hedge]. That is how a client notices an election
// without asking, and that the same generation now selects another member, since one has come or gone.
func (c *Conn) NoteMember(ctx context.Context, header *pb.ResponseHeader) {
	a, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok || c.config.Etcd != nil || a.n.Load() > 1 || a.generation != c.Generation() { // not a first attempt at the current member
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.member.id != 0 && c.member.id != header.GetMemberId() {
		c.streams.retireCurrent() // it may lead to another member than calls do
	}
	if c.member != (memberInTerm{}) && c.member != memberOf(header) {
		c.signalMove()
	}
	c.member = memberOf(header)
}

// FollowLeader keeps the requests with the leader, which serves writes and watches fastest, until ctx ends.
func (c *Conn) FollowLeader(ctx context.Context) {
	if c.config.Etcd != nil || len(c.Etcd.Endpoints()) < 2 { // there is no choice
		return
	}
	for pause := askMembersFirst; wait.Sleep(ctx, pause) && c.CheckCluster(ctx) == nil; pause = wait.Jitter(askMembersAgain) {
		// There may be an election. If no leader appears, it is not among the endpoints, or a renewal shows it later.
		for tries := 1; !c.selectLeader(ctx) && tries < askMembersTries && wait.Sleep(ctx, wait.Jitter(askMembersAgain<<(tries-1))); {
			tries++
		}
		select {
		case <-c.Moved():
		case <-ctx.Done():
		}
	}
}

// selectLeader asks each connected member once, and selects the leader. If none of them leads, it
// stays with the current one, and returns false.
func (c *Conn) selectLeader(ctx context.Context) (found bool) {
	generation, leader := c.Generation(), int64(0)
	selected := memberInTerm{term: 1} // nobody: whoever answers next makes FollowLeader ask again
	members := pb.NewMaintenanceClient(c.Etcd.ActiveConnection())
	for n := range int64(len(c.Etcd.Endpoints())) {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := members.Status(c.attempt(ctx, generation, n), &pb.StatusRequest{})
		cancel()
		if err != nil || status.Leader == 0 {
			continue
		}
		if status.Leader == status.Header.MemberId {
			leader, selected, found = n, memberOf(status.Header), true
			break
		}
		if n == 0 {
			selected = memberOf(status.Header)
		}
	}
	c.move(generation, leader)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.member = selected
	return found
}
