package cluster

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/admission"
)

// following tracks whether the member has a leader, itself included.
//
//	followed ──no leader──▶ waiting ──patience is over──▶ alone
//	    ▲                      │                            │
//	    └───────leader─────────┴───────────leader───────────┘
//
// etcd lets requests wait for a leader forever, which is pointless on a member that is cut
// off from the others. Here, requests wait for the duration of an election and are then
// refused, so that clients try another member. Running requests are canceled.
type following struct {
	patience time.Duration

	mu      sync.Mutex
	state   followState
	changed chan struct{}   // closed and replaced when state changes
	calls   context.Context // ends when the member is alone
	end     context.CancelFunc
}

type followState int

const (
	followed followState = iota
	waiting
	alone
)

// refusalPause delays a refusal. etcd's client makes 100 attempts in all: while no
// member has a leader, they last for the 5 s that a request has by default.
const refusalPause = 50 * time.Millisecond

// shutPause delays a refusal while the member is stalled. It is shorter, since the other members
// probably serve, and a client of three members sends every third request here.
const shutPause = 10 * time.Millisecond

// refusal returns admission.ErrNotAdmitted after a pause.
func refusal(ctx context.Context, pause time.Duration) error {
	sleep(ctx, pause)
	return admission.ErrNotAdmitted
}

// newFollowing starts in the state followed, because a member needs a leader to become
// ready. A new leader is elected within two election timeouts of the old one's last
// message, and the first of them is over when its loss is noticed.
func newFollowing(election time.Duration) *following {
	f := &following{patience: election * 3 / 2, changed: make(chan struct{})}
	f.calls, f.end = context.WithCancel(context.Background())
	return f
}

// run checks whether there is a leader, until ctx ends. etcd only reports new leaders.
func (f *following) run(ctx context.Context, every time.Duration, log *zap.Logger, led func() bool) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for last := time.Now(); ; {
		was, _, _ := f.look()
		switch {
		case led():
			last = time.Now()
			f.become(followed)
		case time.Since(last) < f.patience:
			f.become(waiting)
		default:
			f.become(alone)
		}
		if now, _, _ := f.look(); now == alone && was != alone {
			log.Warn("no majority: this member has no leader, and cannot grant or renew locks; check the other members and the network")
		} else if now != alone && was == alone {
			log.Warn("the majority is back: this member has a leader again")
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (f *following) become(state followState) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state == state {
		return
	}
	switch {
	case state == alone:
		f.end()
	case f.state == alone:
		f.calls, f.end = context.WithCancel(context.Background())
	}
	f.state = state
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *following) look() (followState, context.Context, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state, f.calls, f.changed
}

// admit waits for a leader, up to an election's time. The returned context ends when the
// member has none.
func (f *following) admit(ctx context.Context) (context.Context, error) {
	for {
		state, calls, changed := f.look()
		switch state {
		case followed:
			return calls, nil
		case alone:
			return nil, refusal(ctx, refusalPause)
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
	case *pb.TxnRequest, *pb.PutRequest, *pb.DeleteRangeRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest, *pb.AuthenticateRequest:
		return true
	}
	return false
}
