package maintenance

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/traceutil"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// etcd compacts revisions by their age, so a high rate of writes would fill the store with old ones. Nothing
// tells how much of a database is old revisions, short of compacting them. So each member watches how its
// database grows into the room that the last compaction has left below the quota:
//
//	an eighth of the room is used    it marks the current revision
//	a quarter                        it has the cluster compact up to the mark
//	half                             it is behind: it marks again, and refuses new locks until that mark is compacted
//
// The writes since the mark are kept for watchers and recorders that lag a little. If the growth comes from live
// records, each compaction leaves less room, and in the end etcd raises the alarm NOSPACE, as it should.
//
// Any member may ask for the compaction, because any member's database can raise that alarm. The others see
// that one is running, and start over when it has finished, as they do after a compaction by age.

const (
	// sizePoll is how often the database is measured. It matches etcd's commit interval.
	sizePoll = 100 * time.Millisecond

	// compactRetry is the pause after a failure.
	compactRetry = time.Second

	// minMarkAge is the minimum time that a marked revision is kept, so that the other members can record it.
	minMarkAge = time.Second

	// maxMarkAge is how long a marked revision is kept for this member's recorder. A slower recorder gets a gap,
	// and reports it: a history whose disk is full must not stop the locks.
	maxMarkAge = 5 * time.Second
)

// Compactor compacts the store by size.
type Compactor struct {
	node     *node.Node
	quota    int64
	behind   atomic.Bool
	measured atomic.Pointer[time.Time] // when the measurement that last set behind was taken

	round round // accessed only by Run
}

// NewCompactor returns the Compactor of a node that need not have been started yet. The quota is in bytes.
func NewCompactor(n *node.Node, quota int64) *Compactor {
	return &Compactor{node: n, quota: quota}
}

// Behind reports whether compaction is falling behind the writes. It does not block.
func (c *Compactor) Behind() bool { return c.behind.Load() }

// MeasuredAfter reports whether the answer of Behind comes from a measurement that was taken after t.
func (c *Compactor) MeasuredAfter(t time.Time) bool {
	at := c.measured.Load()
	return at != nil && at.After(t)
}

// Run compacts until ctx ends. recorded returns the revision up to which the member's history is written.
func (c *Compactor) Run(ctx context.Context, recorded func() int64) {
	step := func() error { return c.step(ctx, recorded()) }
	failed := false
	for wait.Sleep(ctx, wait.UntilTick(sizePoll)) {
		err := c.node.Attach(func() error { return c.node.Catch(step) })
		if errors.Is(err, node.ErrStopping) || ctx.Err() != nil {
			return
		}

		if err != nil && !failed {
			c.node.Log.Warn("cannot compact the store, still trying", zap.Error(err))
		}
		failed = err != nil
		if failed {
			wait.Sleep(ctx, compactRetry)
		}
	}
}

func (c *Compactor) step(ctx context.Context, recorded int64) error {
	server := c.node.Server
	state := c.measure()
	revision := c.round.advance(state, c.quota, recorded)

	// A full store refuses new locks itself, with an error that explains how to recover.
	c.behind.Store(c.round.behind && len(server.Alarms()) == 0)
	c.measured.Store(&state.at)
	if revision == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	_, err := server.Compact(c.node.AsRoot(ctx), &pb.CompactionRequest{Revision: revision})
	if errors.Is(err, mvcc.ErrCompacted) { // another member was faster
		return nil
	}
	return err
}

// storeState is a member's store at one moment.
type storeState struct {
	at       time.Time
	used     int64 // in bytes
	revision int64
	begun    int64 // the revision of the last compaction that has begun, or 0
	finished int64 // the revision of the last compaction that has finished, or 0
}

func (c *Compactor) measure() storeState {
	txn := c.node.Server.KV().Read(mvcc.SharedBufReadTxMode, traceutil.TODO())
	s := storeState{at: time.Now(), revision: txn.Rev(), begun: max(txn.FirstRev(), 0)}
	txn.End()

	backend := c.node.Server.Backend()
	tx := backend.ReadTx()
	tx.RLock()
	defer tx.RUnlock()
	s.finished, _ = mvcc.UnsafeReadFinishedCompact(tx)
	s.used = backend.SizeInUse()
	return s
}

// round is the time from the end of one compaction to the end of the next. The zero value is a round that is over.
type round struct {
	finished int64 // the revision of the compaction that preceded this round
	base     int64 // lowest usage seen in this round, in bytes; etcd frees pages a few commits late
	mark     int64 // the revision to compact up to, or 0
	markedAt time.Time

	// behind stays set, and the round goes on, until all that was written before is compacted. If locks could
	// use the space as soon as some is freed, each round would end with less room than the one before.
	behind bool
}

// advance takes note of the store's state, and returns the revision up to which to compact now, or 0.
func (r *round) advance(s storeState, quota, recorded int64) int64 {
	over := s.finished != r.finished
	if r.behind {
		over = s.finished >= r.mark
	}
	if over || r.base == 0 {
		*r = round{finished: s.finished, base: s.used}
	}
	r.base = min(r.base, s.used)
	grown := s.used - r.base
	room := quota - r.base

	// Leases take space without a new revision, and then there may be nothing to compact.
	if s.revision == s.finished {
		return 0
	}
	switch {
	case !r.behind && grown > room/2:
		r.behind = true
		r.mark, r.markedAt = s.revision, s.at
	case r.mark == 0 && grown > room/8:
		r.mark, r.markedAt = s.revision, s.at
	}

	age := s.at.Sub(r.markedAt)
	due := r.behind || grown > room/4
	running := s.finished < s.begun
	needed := age < minMarkAge || (recorded < r.mark && age < maxMarkAge)
	if !due || running || needed {
		return 0
	}
	return r.mark
}
