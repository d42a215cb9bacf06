package gate

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/internal/wait"
)

// leaderWatch tracks whether the member knows of a leader, which may be the member itself.
//
//	present ──no leader──▶ electing ──1.5 election timeouts──▶ absent
//	   ▲                      │                                  │
//	   └───────leader─────────┴──────────────leader──────────────┘
//
// etcd lets requests wait for a leader forever, which is pointless on a member that is cut off from the others. Here,
// requests wait only as long as an election should take. Once the leader counts as absent, new requests are refused and
// running ones are canceled, so that their clients try another member.
type leaderWatch struct {
	grace time.Duration // how long requests wait for a leader

	mu      sync.Mutex
	state   leaderState
	changed chan struct{}   // closed and replaced when state changes
	calls   context.Context // ends when the leader is absent or was replaced; its cause is the error for clients
	end     context.CancelCauseFunc
}

type leaderState int

const (
	present leaderState = iota
	electing
	absent
)

// leaderlessDelay delays a refusal while there is no leader. etcd's client retries a refused request, but gives up
// after 100 attempts. The delay spreads those over the 5 s that a request has by default.
const leaderlessDelay = 50 * time.Millisecond

// stalledDelay delays a refusal while the gate is paused because the member is stalled. It is shorter than
// leaderlessDelay because the other members are probably serving, and a client that balances over three members sends
// every third request here.
const stalledDelay = 10 * time.Millisecond

// refusal returns admission.ErrNotAdmitted after a pause.
func refusal(ctx context.Context, pause time.Duration) error {
	wait.Sleep(ctx, pause)
	return admission.ErrNotAdmitted
}

// newLeaderWatch starts in the state present, because a member needs a leader to become ready.
//
// Raft normally elects a new leader within two election timeouts of the old one's last message. One of them has already
// passed when the member notices the loss, so a grace period of 1.5 timeouts covers the other with a margin.
func newLeaderWatch(election time.Duration) *leaderWatch {
	w := &leaderWatch{grace: election * 3 / 2, changed: make(chan struct{})}
	w.calls, w.end = context.WithCancelCause(context.Background())
	return w
}

// WatchLeader keeps the gate informed of whether there is a leader, until ctx ends. It polls hasLeader, because etcd
// announces a new leader but not the loss of one.
//
// hasLeader must stay true for an election timeout after the leader's last message, even if the member knows sooner
// that the leader is dead. Otherwise the grace period could end before the election does.
func (g *Gate) WatchLeader(ctx context.Context, every time.Duration, log *zap.Logger, hasLeader func() bool) {
	lastSeen := time.Now()
	for {
		state := absent
		if hasLeader() {
			state = present
			lastSeen = time.Now()
		} else if time.Since(lastSeen) < g.leader.grace {
			state = electing
		}

		switch was := g.leader.set(state); {
		case state == absent && was != absent:
			log.Warn("no majority: this member has no leader, so no lock can be acquired or renewed; " +
				`start the other members, or check the network; "fencelock status" shows which ones answer`)
		case state != absent && was == absent:
			log.Warn("the majority is back: this member has a leader again")
		}

		if !wait.Sleep(ctx, wait.UntilTick(every)) {
			return
		}
	}
}

// Server is the part of etcd's server that [Gate.EndLostRequests] uses.
type Server interface {
	LeaderChangedNotify() <-chan struct{}
	LinearizableReadNotify(context.Context) error
}

// EndLostRequests fails, after each election, the requests that were lost with the old leader. It runs until ctx ends.
//
// A follower forwards a proposal to its leader once, and never sends it again. If that leader has died, etcd lets the
// request wait for 7 s, long after there is a new leader. Here the request gets the same error sooner, so that its
// client can try again. That error leaves open whether a write took effect.
//
// Some requests survive an election, especially a planned leadership transfer. They are therefore
// given one heartbeat to commit, plus the time that the member needs to apply them.
func (g *Gate) EndLostRequests(ctx context.Context, heartbeat time.Duration, server Server) {
	elected := server.LeaderChangedNotify()
	for {
		select {
		case <-elected:
		case <-ctx.Done():
			return
		}
		elected = server.LeaderChangedNotify()
		endEarlier := g.leader.beginTerm()

		wait.Sleep(ctx, heartbeat)
		_ = server.LinearizableReadNotify(ctx) // on failure, the new leader has not served the earlier requests either
		if ctx.Err() != nil {
			return // Drain decides how much longer the requests may run
		}
		endEarlier(rpctypes.ErrGRPCTimeoutDueToLeaderFail)
	}
}

// beginTerm gives later requests a context of their own, and returns the function that ends the earlier ones.
func (w *leaderWatch) beginTerm() (endEarlier context.CancelCauseFunc) {
	w.mu.Lock()
	defer w.mu.Unlock()
	endEarlier = w.end
	w.calls, w.end = context.WithCancelCause(context.Background())
	return endEarlier
}

// set changes the state, and returns the previous one.
func (w *leaderWatch) set(state leaderState) (was leaderState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	was = w.state
	if was == state {
		return was
	}

	switch {
	case state == absent:
		w.end(rpctypes.ErrGRPCNoLeader)
	case was == absent:
		w.calls, w.end = context.WithCancelCause(context.Background())
	}

	w.state = state
	close(w.changed)
	w.changed = make(chan struct{})
	return was
}

func (w *leaderWatch) current() (leaderState, context.Context, <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state, w.calls, w.changed
}

// await waits for a leader while an election is in progress, and returns admission.ErrNotAdmitted if there is none. The
// returned context ends when the member becomes leaderless, or soon after the leader changes.
func (w *leaderWatch) await(ctx context.Context) (context.Context, error) {
	for {
		state, calls, changed := w.current()
		switch state {
		case present:
			return calls, nil
		case absent:
			return nil, refusal(ctx, leaderlessDelay)
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil, admission.ErrNotAdmitted
		}
	}
}

// needsLeader reports whether a request needs a leader. The member itself answers the others,
// such as those for its status.
func needsLeader(req any) bool {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return !r.Serializable
	case *pb.TxnRequest:
		// A client checks its permissions with a transaction that has only serializable reads in its Else branch, and
		// no compares. That executes nothing, and needs no leader. Other serializable transactions could be answered
		// without one too, but they come from clients that are waiting for a lock, for example, and those are better
		// off at a member that is up to date.
		notLocal := func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() }
		return len(r.Compare)+len(r.Success) > 0 || len(r.Failure) == 0 || slices.ContainsFunc(r.Failure, notLocal)
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest, *pb.AuthenticateRequest:
		return true
	}
	return false
}
