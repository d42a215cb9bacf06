package recipe

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe/internal/assign"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// maxPartitions is the maximum number of partitions in a group.
const maxPartitions = 4096

// ErrWrongPartitions means that a live worker of the group has a different number of partitions.
var ErrWrongPartitions = errors.New("the workers disagree on the number of partitions")

// Group is a set of partitions that workers share; see [Partition].
type Group struct {
	// Name is the prefix of the group's locks, so a user needs permissions for "<name>/". Each partition has the lock
	// "<name>/@partition-<number>", and the workers share "<name>/@workers". The "@" keeps them apart from
	// your own locks, such as "<name>/3".
	Name string

	// Partitions is the number of partitions, from 1 to 4,096. It must be the same for all workers; to change it,
	// stop them all first. A worker with a new number waits for old workers that are leaving or have died, which can take
	// their TTL. If one of them turns out to be alive, Partition returns [ErrWrongPartitions].
	Partitions int

	// MaxSilence is how long a call of the function may go without progress, as in [client.Options]; by default there is no
	// limit. A call that reaches it has failed. A function that is waiting for input must report progress, too.
	MaxSilence time.Duration
}

// LockName returns the name of a partition's lock, which is also the name of its guard in a fence.
func (g Group) LockName(partition int) string {
	return g.Name + "/@partition-" + strconv.Itoa(partition)
}

// Partition makes this process a worker in a group until ctx ends. For each partition assigned to the worker, it takes the
// partition's lock and calls fn in a separate goroutine. Partitions are numbered from 0. The shares of healthy workers differ by at
// most one partition, and few partitions move when a worker joins, leaves or dies. A dead worker's partitions move after its TTL.
// New workers get no share for another 2 s, so a worker in a crash loop leaves only one share idle. A worker that dies while taking
// a partition is indistinguishable from one that holds it, so that partition waits for another TTL.
//
// fn must keep running until its context ends, which happens when the partition moves, its lock is lost, or ctx ends.
// Returning nil before that is a mistake, as in [Lead], so the worker leaves the group and Partition returns an error.
// Unless the lock was lost, the next worker starts only after fn has returned, so fn can finish its work with
// l.Context(), which lasts as long as the lock. A worker that is paused overlaps its successor, and only a
// fence stops its writes.
//
// If fn returns an error, panics, or reaches MaxSilence, the other partitions are unaffected. The failure is logged to Config.Logger
// or, without one, to [slog.Default]. The partition moves to another worker, and moves back a minute after the failed call has
// ended. If the partition has failed on every worker, each of them retries it with a backoff that grows from about 1 s to 30 s. It
// then stays with the first worker on which it works again, unless it becomes part of a new worker's share.
//
// Partition never calls fn while an earlier call for the same partition is still running. Without MaxSilence, a call that hangs
// keeps its partition. A call that outlasts its lock by a second is logged as a failure, and the partition is left to other workers.
//
// Partition waits out any outage. While the store is full, each worker keeps the partitions that it has, and gets no others.
//
// When ctx ends, Partition hands each partition over as soon as its call has returned, and then returns an error that matches
// ctx.Err. It does not wait for a call that has outlasted its lock by a second. It stops in the same way on errors that waiting
// cannot fix, such as a closed client, missing permissions, or TLS settings that have never worked. It never returns nil.
func Partition(ctx context.Context, c *client.Client, g Group, fn func(ctx context.Context, l *client.Lock, partition int) error) error {
	w := &worker{client: c, engine: core.Of(c), group: g, fn: fn, taking: make(chan struct{}, maxTaking)}
	if g.Partitions < 1 || g.Partitions > maxPartitions {
		return fmt.Errorf("group %q: %d partitions: want 1 to %d", g.Name, g.Partitions, maxPartitions)
	}
	timeouts := keys.Timeouts{MaxSilence: g.MaxSilence}
	if err := cmp.Or(fencing.CheckName(g.Name), fencing.CheckName(g.LockName(g.Partitions-1)), timeouts.Check()); err != nil {
		return fmt.Errorf("group %q: %w", g.Name, err)
	}

	for i := range g.Partitions {
		w.partitions = append(w.partitions, newPartition(i, g.LockName(i)))
	}

	working, stop := context.WithCancelCause(ctx)
	w.fail = stop
	stop(w.work(working))
	err := cmp.Or(ctx.Err(), context.Cause(working))
	w.leave(context.WithoutCancel(ctx))
	return fmt.Errorf("group %q: %w", g.Name, err)
}

// planInterval is how often a worker plans even though the roster has not changed, and how often it retries an unanswered
// request. Planning sends no request unless the worker's status has changed.
const planInterval = 200 * time.Millisecond

// worker is one call of Partition.
//
// Safety comes from the partitions' locks alone. The roster only says which of them to ask for; package assign has
// the rules. One goroutine follows the roster, the calling goroutine plans, and each wanted partition has a goroutine of
// its own (partition_run.go). The planner never waits for a partition's goroutine, so one partition cannot hold up another.
type worker struct {
	client *client.Client
	engine *core.Core
	group  Group
	fn     func(context.Context, *client.Lock, int) error

	fail       context.CancelCauseFunc // stops the worker
	partitions []*partition
	taking     chan struct{} // limits the number of lock requests in flight

	running sync.WaitGroup // all goroutines but the calls of fn

	// These belong to the planning goroutine.
	rosterClaim *client.SharedLock // nil until it joins
	status      assign.Status      // the value of rosterClaim
	planner     assign.Planner
	warned      bool // whether the wait for workers with a different partition count has been logged
}

// rosterName returns the lock that all workers of the group share.
func (w *worker) rosterName() string { return w.group.Name + "/@workers" }

// work keeps the worker in the group, and runs its partitions, until ctx ends or it cannot go on.
func (w *worker) work(ctx context.Context) error {
	rosters := make(chan assign.Roster, 1)
	w.running.Go(func() { w.fail(w.follow(ctx, rosters)) })
	tick := time.NewTicker(planInterval)
	defer tick.Stop()

	var roster assign.Roster
	select {
	case roster = <-rosters:
	case <-ctx.Done():
	}

	wasFull := false
	for ctx.Err() == nil {
		if w.rosterClaim != nil && w.rosterClaim.Err() != nil {
			w.rosterClaim, w.status = nil, assign.Status{}
			w.run(ctx, nil)
		}
		if err := w.checkPartitionCount(roster); err != nil {
			return err
		}

		err := w.announce(ctx, w.nextStatus(roster))
		switch {
		case isFull(err): // keep the last plan, because nobody could take a partition that this worker gave up
			if !wasFull {
				warnFull(w.engine, w.rosterName(), err)
			}
		case err != nil && !isTransient(err):
			return err
		default:
			w.run(ctx, w.planner.Plan(roster, w.status, time.Now()))
		}
		wasFull = isFull(err)

		select {
		case roster = <-rosters:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// checkPartitionCount returns ErrWrongPartitions if the oldest worker has a different number of partitions, and has shown that it is
// alive by answering the roll call that this worker began when it joined. Until then, this worker gets no partitions.
func (w *worker) checkPartitionCount(roster assign.Roster) error {
	if w.rosterClaim == nil || len(roster) == 0 || roster[0].Partitions == w.group.Partitions {
		return nil
	}

	oldest := roster[0]
	owner := cmp.Or(oldest.Owner, "an unnamed client")
	if oldest.Token > w.status.ID && oldest.Role != assign.Leaving {
		return fmt.Errorf("%w: %s has %d, and this one %d; to change it, stop all workers first",
			ErrWrongPartitions, owner, oldest.Partitions, w.group.Partitions)
	}

	if !w.warned {
		w.warned = true
		failureLog(w.engine).Warn("waiting for a worker with a different number of partitions to leave or expire",
			"lock", w.rosterName(), "worker", owner, "partitions", oldest.Partitions)
	}
	return nil
}

// follow keeps the latest roster in a channel, until ctx ends or the watch fails.
func (w *worker) follow(ctx context.Context, latest chan assign.Roster) error {
	for holders, err := range w.client.WatchHolders(ctx, w.rosterName()) {
		if err != nil {
			return err
		}

		var claims []assign.Worker
		for _, c := range holders {
			if c.Mode == client.ModeShared {
				claims = append(claims, assign.Parse(int64(c.Token), c.Owner, c.Value))
			}
		}

		select {
		case <-latest:
		default:
		}
		latest <- assign.NewRoster(claims)
		wait.Sleep(ctx, min(time.Duration(len(claims))*2*time.Millisecond, planInterval/2)) // let answers accumulate
	}
	return ctx.Err()
}

// isTransient reports whether a request that has failed may succeed later.
func isTransient(err error) bool {
	return isOutage(err) || errors.Is(err, client.ErrLost) || errors.Is(err, client.ErrLocked)
}

// nextStatus returns the status that the worker should announce.
func (w *worker) nextStatus(roster assign.Roster) assign.Status {
	next := w.status
	now := time.Now()
	settled := w.planner.Settled(roster, now)

	if w.rosterClaim == nil {
		next = assign.Status{Partitions: w.group.Partitions, Role: assign.Joining}
	} else if roster.Agrees(next) {
		next.Seen = roster.Digest()
		if roster.Admits(next) && settled {
			next.Role = assign.Working
		}
	}

	next.Avoids, next.Keeps = nil, nil
	for _, p := range w.partitions {
		if p.avoided(now) {
			next.Avoids.Add(p.number)
		}
		if p.working.Load() && roster.Avoids(p.number) {
			next.Keeps.Add(p.number)
		}
	}
	return next
}

// announce replaces the worker's claim if its status has changed. The new claim comes first, so the worker is
// in the roster at every revision: a group with another number of partitions must not start while fn is running.
func (w *worker) announce(ctx context.Context, status assign.Status) error {
	value := status.Encode()
	if w.rosterClaim != nil && bytes.Equal(value, w.status.Encode()) {
		return nil
	}

	// Waiting could deadlock: the new claim would wait for any exclusive claim in between, which waits for the old one.
	opts := client.Options{Try: true, Value: value, Labels: keys.Workers.Labels()}
	claim, err := w.client.AcquireShared(ctx, w.rosterName(), opts)
	if err != nil {
		return err
	}

	old := w.rosterClaim
	w.rosterClaim, w.status = claim, status
	if old == nil {
		w.status.ID = int64(claim.Claim().Token)
	} else if err := old.Unlock(ctx); errors.Is(err, client.ErrLost) { // there was a gap, so the worker has to rejoin
		claim.UnlockAsync()
		return err
	}
	return nil
}

// run starts the goroutines of the wanted partitions, and tells the others to stop.
func (w *worker) run(ctx context.Context, wanted assign.Set) {
	for _, p := range w.partitions {
		switch mine := wanted.Has(p.number); {
		case mine && p.stop == nil:
			ctx, cancel := context.WithCancel(ctx)
			p.stop = cancel
			w.running.Go(func() {
				if err := w.serve(ctx, p); ctx.Err() == nil {
					w.fail(fmt.Errorf("partition %d: %w", p.number, err))
				}
			})
		case !mine && p.stop != nil:
			// sim:reached partition: it is handed over
			p.stop()
			p.stop = nil
		}
	}
}

// leave waits for the partitions' goroutines, which have been told to stop. The worker gives up its share first, and its
// claim in the roster last.
func (w *worker) leave(ctx context.Context) {
	stopping, stopped := context.WithCancel(ctx)
	go func() {
		w.running.Wait()
		stopped()
	}()

	leaving := w.status
	leaving.Role = assign.Leaving
	for w.rosterClaim != nil && w.announce(stopping, leaving) != nil && wait.Sleep(stopping, planInterval) {
	}
	<-stopping.Done()
	if w.rosterClaim == nil {
		return
	}

	for _, p := range w.partitions {
		if p.hangs() { // the claim stays until that call returns, or the client is closed
			_ = w.announce(ctx, leaving)
			go func() {
				for _, p := range w.partitions {
					p.lastCall.join(ctx)
				}
				w.rosterClaim.UnlockAsync()
			}()
			return
		}
	}
	_ = w.rosterClaim.Unlock(ctx)
}
