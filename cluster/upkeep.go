package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/lease"
	"go.uber.org/zap"
)

// A database never shrinks by itself: space that compaction frees is reused, but stays on
// disk. Defragmentation rewrites the database, and the member does not answer in the
// meantime. So members take turns:
//
//	due ──▶ worth it? ──▶ follower ──────────────────▶ turn ──▶ defragment
//	             │                                      ▲
//	             └──────▶ leader: let followers go first ┘ then leadership moves away
//
// The turn is a lease with a fixed ID: only one member can create it. It needs no rights
// on keys and expires if its member dies. Commands that defragment members by hand use
// the same lease.

// Defrag says when a member defragments its database.
type Defrag struct {
	Every time.Duration // by the wall clock, so all members start at the same time; default 1 h; negative: never
	Share float64       // share of the database that must be free; default 0.5
	Least int64         // bytes that must be free; default 64 MiB
}

func (d Defrag) withDefaults() Defrag {
	return Defrag{orDefault(d.Every, time.Hour), orDefault(d.Share, 0.5), orDefault(d.Least, 64<<20)}
}

const (
	// DefragLease is the ID of the lease held by the member that is being defragmented,
	// "fencedef" in ASCII.
	DefragLease = 0x66656e6365646566

	// DefragTTL, in seconds, is longer than it takes to defragment the largest database
	// that etcd recommends: 8 GiB take a minute or two.
	DefragTTL = 600

	// followerPoll and leaderPoll are the intervals at which a member tries to get the
	// turn. The leader tries less often, so that waiting followers go first.
	followerPoll = time.Second
	leaderPoll   = 5 * time.Second

	// upkeepWait is the timeout of each request.
	upkeepWait = 5 * time.Second

	// loneLimit is the maximum size in use up to which a single member defragments
	// itself, because no other member answers in the meantime. 40 MiB take 0.08 s to 0.25
	// s, measured, and a lock with a TTL of 5 s survives about 2.8 s without an answer.
	loneLimit = 64 << 20
)

// errNoTurn: another member has the turn.
var errNoTurn = errors.New("another member is being defragmented")

// upkeep defragments the member periodically until ctx ends.
func (m *Member) upkeep(ctx context.Context) {
	every := m.cfg.Defrag.Every
	if every < 0 {
		return
	}
	for {
		now := time.Now()
		if !sleep(ctx, now.Truncate(every).Add(every).Sub(now)) {
			return
		}
		var err error
		if m.attached(func() { err = m.defragIfNeeded(ctx) }) && err != nil && ctx.Err() == nil {
			m.log.Warn("not defragmented this time", zap.Error(err))
		}
	}
}

// defragIfNeeded defragments the member if that is worthwhile. It waits for the turn, for up to
// half the time until the next attempt.
func (m *Member) defragIfNeeded(ctx context.Context) error {
	if !m.needsDefrag() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.Defrag.Every/2)
	defer cancel()
	poll := followerPoll
	if m.IsLeader() && !m.alone() {
		poll = leaderPoll
		if !sleep(ctx, min(poll, m.cfg.Defrag.Every/8)) {
			return ctx.Err()
		}
	}
	if err := m.awaitTurn(ctx, min(poll, m.cfg.Defrag.Every/8)); err != nil {
		return err
	}
	defer m.endTurn()
	return m.defragment(ctx)
}

// needsDefrag reports whether enough of the database is free.
func (m *Member) needsDefrag() bool {
	backend := m.etcd.Server.Backend()
	size, used := backend.Size(), backend.SizeInUse()
	free := size - used
	if free < m.cfg.Defrag.Least || float64(free) < m.cfg.Defrag.Share*float64(size) {
		return false
	}
	if m.alone() && used > loneLimit {
		m.log.Warn(`the database needs defragmenting, which blocks a single-member cluster: run "fencelock defrag" at a convenient time`,
			zap.Int64("bytes", size), zap.Int64("free", free))
		return false
	}
	return true
}

// alone reports whether the member is the only voter.
func (m *Member) alone() bool {
	voters := 0
	for _, member := range m.etcd.Server.Cluster().Members() {
		if !member.IsLearner {
			voters++
		}
	}
	return voters == 1
}

func (m *Member) awaitTurn(ctx context.Context, poll time.Duration) error {
	for {
		err := m.takeTurn(ctx)
		if !errors.Is(err, errNoTurn) {
			return err
		}
		if !sleep(ctx, poll) {
			return err
		}
	}
}

func (m *Member) takeTurn(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, upkeepWait)
	defer cancel()
	_, err := m.etcd.Server.LeaseGrant(m.asRoot(ctx), &pb.LeaseGrantRequest{ID: DefragLease, TTL: DefragTTL})
	switch {
	case errors.Is(err, lease.ErrLeaseExists):
		return errNoTurn
	case err != nil:
		return fmt.Errorf("acquire the defragmentation lock: %w", err)
	}
	return nil
}

// endTurn revokes the lease. It has a timeout of its own. If it fails, the lease expires.
func (m *Member) endTurn() {
	ctx, cancel := context.WithTimeout(context.Background(), upkeepWait)
	defer cancel()
	if _, err := m.etcd.Server.LeaseRevoke(m.asRoot(ctx), &pb.LeaseRevokeRequest{ID: DefragLease}); err != nil {
		m.log.Info("the defragmentation lock was not released", zap.Error(err))
	}
}

// defragment transfers leadership first, if the member is the leader.
func (m *Member) defragment(ctx context.Context) error {
	if err := m.stepDown(ctx); err != nil {
		return err
	}
	began, before := time.Now(), m.etcd.Server.Backend().Size()
	if err := m.etcd.Server.Defragment(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	m.log.Info("defragmented", zap.Duration("took", time.Since(began)),
		zap.Int64("before", before), zap.Int64("after", m.etcd.Server.Backend().Size()))
	return nil
}

func (m *Member) stepDown(ctx context.Context) error {
	if !m.IsLeader() || m.alone() {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- m.etcd.Server.TryTransferLeadershipOnShutdown() }() // limited by etcd to 5 s plus 2 election timeouts
	select {
	case err := <-done:
		if err == nil && m.IsLeader() {
			err = errors.New("the member is still the leader")
		}
		if err != nil {
			return fmt.Errorf("move leadership away: %w", err)
		}
		return nil
	case <-ctx.Done():
		<-done
		return ctx.Err()
	}
}

// attached runs f while keeping etcd from closing its files. It returns false without
// running f if etcd is already stopping.
func (m *Member) attached(f func()) bool {
	ran := make(chan struct{})
	m.etcd.Server.GoAttach(func() {
		defer close(ran)
		f()
	})
	select {
	case <-ran:
		return true
	case <-m.etcd.Server.StopNotify(): // etcd has waited for f if it accepted it
	}
	select {
	case <-ran:
		return true
	default:
		return false
	}
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}
