package maintenance

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/lease"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// DefragLease is the ID of the lease that serves as the lock for defragmentation; it is "fencedef" in ASCII. Only one
// member can create it, and it expires if that member dies.
const DefragLease = 0x66656e6365646566

const (
	// defragTTL is the TTL of that lease. The largest database that etcd recommends, 8 GiB, takes a minute or two.
	defragTTL = 10 * time.Minute

	// leaseTimeout limits a grant or a revocation of the lease.
	leaseTimeout = 5 * time.Second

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
//
// A database never shrinks by itself: the space that compaction frees is reused, but stays on disk. Defragmentation rewrites
// the database, and the member does not answer meanwhile. So only one member does it at a time, and not while it leads.
func Defragment(ctx context.Context, n *node.Node, s Schedule) {
	if s.Every < 0 {
		return
	}

	for wait.Sleep(ctx, wait.UntilTick(s.Every)) {
		err := n.Attach(func() error { return s.run(ctx, n) })
		if err != nil && !errors.Is(err, node.ErrStopping) && ctx.Err() == nil {
			n.Log.Warn("not defragmented this time", zap.Error(err))
		}
	}
}

// run defragments the member if that is worthwhile.
func (s Schedule) run(ctx context.Context, n *node.Node) error {
	backend := n.Server.Backend()
	only := n.OnlyVoter()
	size, used := backend.Size(), backend.SizeInUse()
	free := size - used
	if free < s.Least || float64(free) < s.Share*float64(size) {
		return nil
	}
	if only && used > soleMemberLimit {
		n.Log.Warn("not defragmenting, which would block a single-member cluster; "+
			`the free space is reused, and "etcdctl defrag" returns it`,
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

	ctx = n.AsRoot(ctx)
	if err := lockDefrag(ctx, n, s.Every/2, poll); err != nil {
		return fmt.Errorf("acquire the defragmentation lock: %w", err)
	}
	defer unlockDefrag(ctx, n)

	if err := stepDown(ctx, n); err != nil {
		return err
	}
	return rewrite(n)
}

// lockDefrag creates the lease. While another member has it, lockDefrag retries for up to maxWait.
func lockDefrag(ctx context.Context, n *node.Node, maxWait, poll time.Duration) error {
	deadline := time.Now().Add(maxWait)
	for {
		attempt, cancel := context.WithTimeout(ctx, leaseTimeout)
		_, err := n.Server.LeaseGrant(attempt, &pb.LeaseGrantRequest{ID: DefragLease, TTL: int64(defragTTL / time.Second)})
		cancel()
		if !errors.Is(err, lease.ErrLeaseExists) {
			return err
		}
		if time.Now().After(deadline) || !wait.Sleep(ctx, poll) {
			return errors.New("another member is being defragmented")
		}
	}
}

// unlockDefrag revokes the lease, even if ctx has ended. If that fails, the lease expires.
func unlockDefrag(ctx context.Context, n *node.Node) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseTimeout)
	defer cancel()
	_, _ = n.Server.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: DefragLease})
}

func stepDown(ctx context.Context, n *node.Node) error {
	if !n.IsLeader() || n.OnlyVoter() {
		return nil
	}
	n.HandOver()
	if n.IsLeader() {
		return errors.New("move leadership away: the member is still the leader")
	}
	return ctx.Err()
}

func rewrite(n *node.Node) error {
	began := time.Now()
	before := n.Server.Backend().Size()
	if err := n.Server.Defragment(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	n.Log.Info("defragmented", zap.Duration("took", time.Since(began)),
		zap.Int64("before", before), zap.Int64("after", n.Server.Backend().Size()))
	return nil
}
