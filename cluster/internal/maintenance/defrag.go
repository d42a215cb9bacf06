package maintenance

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/defrag"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// followerPoll and leaderPoll are the intervals at which a member tries to get the lock. The
	// leader tries later and less often, so that followers go first.
	followerPoll = time.Second
	leaderPoll   = 5 * time.Second

	// soleMemberLimit is the largest size in use at which a single member defragments itself, because
	// no other member answers meanwhile. 40 MiB take 0.08 s to 0.25 s, measured, and a lock with a
	// TTL of 5 s survives about 2.8 s without an answer.
	soleMemberLimit = 64 << 20
)

// Schedule says when a member defragments its database; see cluster.Defrag.
type Schedule struct {
	Every time.Duration
	Share float64
	Least int64
}

// Defragment defragments the member on schedule, until ctx ends.
func Defragment(ctx context.Context, n *node.Node, s Schedule) {
	if s.Every < 0 {
		return
	}
	for {
		now := time.Now()
		if !wait.Sleep(ctx, now.Truncate(s.Every).Add(s.Every).Sub(now)) {
			return
		}
		err := n.Attach(func() error { return s.run(ctx, n) })
		if err != nil && !errors.Is(err, node.ErrStopping) && ctx.Err() == nil {
			n.Log.Warn("not defragmented this time", zap.Error(err))
		}
	}
}

// run defragments the member if that is worthwhile.
func (s Schedule) run(ctx context.Context, n *node.Node) error {
	backend, only := n.Server.Backend(), n.CheckOnlyVoter()
	size, used := backend.Size(), backend.SizeInUse()
	free := size - used
	if free < s.Least || float64(free) < s.Share*float64(size) {
		return nil
	}
	if only && used > soleMemberLimit {
		n.Log.Warn(`the database needs defragmenting, which blocks a single-member cluster: run "fencelock defrag" at a convenient time`,
			zap.Int64("bytes", size), zap.Int64("free", free))
		return nil
	}

	poll := min(followerPoll, s.Every/8)
	if n.IsLeader() && !only {
		poll = min(leaderPoll, s.Every/8)
		if !wait.Sleep(ctx, poll) {
			return ctx.Err()
		}
	}
	return defrag.Job{
		Leases:   adapter.LeaseServerToLeaseClient(v3rpc.NewLeaseServer(n.Server)),
		Wait:     s.Every / 2,
		Poll:     poll,
		StepDown: func(ctx context.Context) error { return stepDown(ctx, n) },
		Rewrite:  func(context.Context) error { return rewrite(n) },
	}.Run(n.AsRoot(ctx))
}

func stepDown(ctx context.Context, n *node.Node) error {
	if !n.IsLeader() || n.CheckOnlyVoter() {
		return nil
	}
	n.HandOver()
	if n.IsLeader() {
		return errors.New("move leadership away: the member is still the leader")
	}
	return ctx.Err()
}

func rewrite(n *node.Node) error {
	began, before := time.Now(), n.Server.Backend().Size()
	if err := n.Server.Defragment(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	n.Log.Info("defragmented", zap.Duration("took", time.Since(began)),
		zap.Int64("before", before), zap.Int64("after", n.Server.Backend().Size()))
	return nil
}
