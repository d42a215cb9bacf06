// Package recorder keeps a member's history: who acquired which lock, how each claim ended, and
// which writes were refused. It writes them to files outside of etcd's store, and hands them to clients.
// Administrative actions reach it through the store too: see package audit.
//
//		store ──changes by revision──▶ tracker ──events──▶ writer ──▶ segments ──▶ reader ──▶ gRPC
//		       (store.go)            (tracker.go)        (writer.go)  (segment.go)  (read.go,  (service.go)
//	                                                                           tail.go)
//
// etcd's database is a log of revisions until it is compacted, and one goroutine reads its end every 50 to 100 ms.
// So nothing on the path of a write knows of the recorder, and nothing is buffered for it: if it is slow, or
// its disk hangs, it falls behind, and if a compaction overtakes it, its record has a gap. (A compaction
// by size waits a few seconds for it.) The recorder does not use a watch: for every 1,000 revisions that etcd
// delivers to a lagging watch, it reads the watch's whole backlog, and applies no writes meanwhile.
//
// Breaks and administrative actions outlive the other events: see thin.go.
//
// The store has no times, so an event gets the time at which it is read. That is close to the truth as long as
// the member is current: it has a leader, and has applied what is committed. Events that it reads after more than
// two seconds without being current are marked as late. Readers prefer another member's time for those.
package recorder

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// The store is read every busyPoll while it changes. An idle store is read only every idlePoll, when the loops of
	// package maintenance wake the member anyway.
	busyPoll = 50 * time.Millisecond
	idlePoll = 100 * time.Millisecond

	// maxLag is how long the member may go without being current before new events are marked as late.
	maxLag = 2 * time.Second

	// maxBacklog is how many committed entries a current member may still have to apply.
	maxBacklog = 1000

	// confirmTimeout limits a linearizable read, which takes milliseconds if there is a quorum.
	confirmTimeout = time.Second

	// retryDelay is the pause after a failure, such as a full disk.
	retryDelay = 5 * time.Second

	// stopTimeout is how long Stop waits for a disk that hangs.
	stopTimeout = 3 * time.Second
)

// Config says where the history is kept, and how much of it. All fields are required.
type Config struct {
	Dir   string // created if missing
	Store string // the file of etcd's database, for which the history leaves room
	Age   time.Duration
	Size  int64 // in bytes

	// Space is the member's namespace. Whoever may read all its locks may also read the administrative actions.
	Space keys.Space
}

// Recorder records the history of one member, and serves it.
type Recorder struct {
	cfg  Config
	node *node.Node

	readTurns, tailTurns *turns

	progress atomic.Pointer[progress]  // nil until a segment has been begun
	caughtUp atomic.Pointer[time.Time] // when the last complete poll began; nil before Start
	stalled  atomic.Bool               // a stall was logged, and no poll has been completed since
	damaged  sync.Map                  // the paths of the segments whose damage was logged

	unreadable atomic.Value // the text of the last read error that was logged

	first atomic.Int64 // the argument to Start

	stop    context.CancelFunc // nil before Start
	stopped chan struct{}

	// These belong to the goroutine that records.
	backlogEnd int64     // the newest revision that existed before Start
	current    time.Time // everything before this time is recorded, as far as the member can tell
	failed     bool      // a failure was logged, and nothing has been recorded since
	gaveWay    bool      // the removal of segments for lack of space was logged
}

// progress describes how much of the history has been written.
type progress struct {
	segment  segment // the segment being written
	size     int64   // bytes in the segment, up to and including revision
	revision int64
	current  time.Time
	passed   chan struct{} // closed once there is progress with a higher revision
}

// publish makes the writer's progress visible to readers, and wakes the followers if the revision has advanced.
func (r *Recorder) publish(w *writer) {
	next := &progress{segment: w.segment, size: w.header + w.events, revision: w.at.Revision, current: r.current}
	previous := r.progress.Load()
	if previous != nil && previous.revision == next.revision {
		next.passed = previous.passed
		r.progress.Store(next)
		return
	}

	next.passed = make(chan struct{})
	r.progress.Store(next)
	if previous != nil {
		close(previous.passed)
	}
}

// New returns a recorder for a node that need not have been started yet.
func New(n *node.Node, cfg Config) *Recorder {
	return &Recorder{cfg: cfg, node: n, readTurns: newTurns(), tailTurns: newTurns(), stopped: make(chan struct{})}
}

// Start begins to record. The member must have just caught up with the cluster. first is as in [history.Page].
func (r *Recorder) Start(first int64) {
	r.first.Store(first)
	_, r.backlogEnd = r.revisions()
	now := time.Now()
	r.current = now
	r.caughtUp.Store(&now)

	var ctx context.Context
	ctx, r.stop = context.WithCancel(context.Background())
	go func() {
		defer close(r.stopped)
		var watcher sync.WaitGroup
		watcher.Go(func() { r.watchLag(ctx) })
		r.run(ctx)
		r.stop()
		watcher.Wait()
	}()
}

// Stop records the last changes, and ends the recording. It waits for at most 3 s.
func (r *Recorder) Stop() {
	if r.stop != nil {
		r.stop()
		wait.For(r.stopped, stopTimeout)
	}
}

// Revision returns a revision up to which the recorder no longer needs the store's changes.
func (r *Recorder) Revision() int64 {
	if live := r.progress.Load(); live != nil {
		return live.revision
	}
	return 0
}

// run records until ctx ends. After a failure, it begins again as it does after a restart.
func (r *Recorder) run(ctx context.Context) {
	for {
		err := r.node.Catch(func() error { return r.record(ctx) })
		delay := retryDelay
		switch {
		case ctx.Err() != nil, errors.Is(err, node.ErrStopping):
			return
		case errors.Is(err, mvcc.ErrCompacted):
			delay = busyPoll
			r.node.Log.Warn("the store was compacted before this member had recorded it, " +
				"so its history has a gap; other members may fill it")
		case !r.failed:
			r.failed = true
			r.node.Log.Warn("cannot record the history, still trying; locks are not affected", zap.Error(err))
		}

		if !wait.Sleep(ctx, delay) {
			return
		}
	}
}

// record continues the files where they end, until ctx ends or something fails.
func (r *Recorder) record(ctx context.Context) error {
	w := &writer{cfg: r.cfg}
	defer w.close()
	defer r.warnIfGaveWay(w)

	if err := w.makeRoom(0); err != nil { // fail early on a full disk, before resume reads every key
		return err
	}
	t, err := r.resume(ctx, w)
	if err != nil {
		return err
	}

	for interval := busyPoll; ; {
		running := wait.Sleep(ctx, wait.UntilTick(interval))
		before := w.at.Revision
		if err := r.poll(ctx, t, w); err != nil {
			return err
		}
		r.warnIfGaveWay(w)
		if !running {
			return w.checkpoint()
		}

		interval = busyPoll
		if w.at.Revision == before {
			interval = idlePoll
		}
	}
}

// resume begins a segment at the last recorded revision or, if that is compacted, at the oldest that is not.
func (r *Recorder) resume(ctx context.Context, w *writer) (*tracker, error) {
	oldest, newest := r.revisions()
	at, holders, err := recoverEnd(r.cfg.Dir)
	if err != nil {
		return nil, err
	}
	if at.Revision > newest {
		aside, err := moveAside(r.cfg.Dir)
		if err != nil {
			return nil, err
		}
		r.node.Log.Warn("the history is ahead of this member's data, and was moved aside", zap.String("to", aside))
		at, holders = history.Point{}, nil
	}
	if at.Revision < oldest {
		at = history.Point{Revision: oldest, Time: time.Now()}
	}

	state, err := r.stateAt(ctx, at.Revision)
	if err != nil {
		return nil, err
	}
	t := newTracker(state, holders)
	w.at = at
	return t, w.begin(t.holders())
}

// poll records the revisions that are new. If ctx has ended, it records one page of them at most.
func (r *Recorder) poll(ctx context.Context, t *tracker, w *writer) error {
	began := time.Now()
	current := r.node.HasLeader() && r.node.Backlog() <= maxBacklog
	if current && began.Sub(r.current) > maxLag { // a reconnected member learns of its leader before it receives the log
		current = r.confirm(ctx)
	}

	_, newest := r.revisions()
	if !w.intact() {
		r.node.Log.Warn("the history's newest file was removed or truncated; beginning another", zap.String("file", w.file.Name()))
		if err := w.begin(t.holders()); err != nil {
			return err
		}
	}

	for w.at.Revision < newest {
		changes, through, err := r.changesAfter(w.at.Revision, newest)
		if err != nil {
			return err
		}
		if through == w.at.Revision {
			return nil // etcd is replacing its database with a snapshot
		}

		now := time.Now()
		late := func(revision int64) bool { return revision <= r.backlogEnd || now.Sub(r.current) > maxLag }
		for changes, through := range batches(changes, through) {
			events := t.apply(changes, now, late)
			if err := w.append(events, history.Point{Revision: through, Time: now}); err != nil {
				return err
			}
			if err := w.maintain(t.holders); err != nil {
				return err
			}
		}
		if ctx.Err() != nil && through < newest {
			return nil
		}
	}

	if current {
		r.current = began
		w.advance(began)
	}
	if err := w.maintain(t.holders); err != nil {
		return err
	}

	r.publish(w)
	r.caughtUp.Store(&began)
	if r.stalled.Swap(false) || r.failed {
		r.failed = false
		r.node.Log.Warn("the history is being recorded again")
	}
	return nil
}

// confirm reports whether a majority confirms that the member has applied all that was committed before the call.
func (r *Recorder) confirm(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return r.node.HasLeader() && r.node.Server.LinearizableReadNotify(ctx) == nil
}
