package recipe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe/internal/assign"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

// MaxPartitions is the highest number of partitions in a group.
const MaxPartitions = 4096

// ErrWrongPartitions means that the other workers of a group have another number of partitions.
var ErrWrongPartitions = errors.New("the workers disagree on the number of partitions")

// partitionPause is the pause before a partition's function is called again after it has returned nil.
const partitionPause = time.Second

// Partition makes this process one of the workers that share n partitions, until ctx ends. For each partition
// that it gets, from 0 to n-1, it takes the lock "<group>/<partition>" and calls fn in a goroutine of its own.
// Shares differ by at most one, and few partitions move when a worker joins, leaves or dies.
//
// fn should work until its context ends. That happens when the partition moves, its lock is lost, or ctx ends.
// Unless the lock was lost, the next worker starts only after fn has returned, so fn can finish its work with
// l.Context(), which lasts as long as the lock. A worker that is paused overlaps its successor, and only a
// fence stops its writes.
//
// If fn returns nil, ErrUnavailable or ErrUncertain while it has the partition, it is called again after a pause.
// After any other error, this worker leaves the group, and Partition returns that error; so it does if
// [client.Client.Lock] fails, as in a full store. An error after fn's context has ended is only logged, to Config.Logger.
//
// Partition waits out any outage. When ctx ends, it returns an error that matches ctx.Err. A worker leaves
// when all its calls of fn have returned, and the others take over its partitions only then.
//
// All workers must pass the same n, from 1 to MaxPartitions; otherwise the later one gets [ErrWrongPartitions].
// To change it, stop them all. The workers are the shared holders of the lock "<group>/workers".
func Partition(ctx context.Context, c *client.Client, group string, n int,
	fn func(ctx context.Context, partition int, l *client.Lock) error,
) error {
	if n < 1 || n > MaxPartitions {
		return fmt.Errorf("group %q: %d partitions: want 1 to %d", group, n, MaxPartitions)
	}
	w := &worker{client: c, group: group, n: n, fn: fn}
	if err := cmp.Or(keys.CheckName(group), keys.CheckName(w.roster())); err != nil {
		return err
	}
	for {
		switch again, err := w.joinAndWork(ctx); {
		case ctx.Err() != nil:
			return fmt.Errorf("group %q: %w", group, ctx.Err())
		case !again:
			return fmt.Errorf("group %q: %w", group, err)
		}
	}
}

// worker is one call of Partition.
//
// Safety comes from the partitions' locks alone. The list of workers only says which of them to ask for: all workers
// compute the same assignment from it, queue for what they gain, and release what they lose. A worker's claim
// in that list has the number of partitions as its value.
type worker struct {
	client *client.Client
	group  string
	n      int
	fn     func(context.Context, int, *client.Lock) error
}

// roster returns the lock that all workers of the group share.
func (w *worker) roster() string { return w.group + "/workers" }

// joinAndWork joins the group, and works until it cannot go on. again reports whether it has lost its
// membership, and should rejoin.
func (w *worker) joinAndWork(ctx context.Context) (again bool, err error) {
	for others, err := range w.client.WatchHolders(ctx, w.roster()) { // unlike Holders, it waits out an outage
		if err == nil && len(others) > 0 && others[0].Mode == client.Shared {
			err = w.check(others[0]) // before anything is written
		}
		if err != nil {
			return false, err
		}
		break
	}
	place, err := w.client.Acquire(ctx, client.Request{
		Names:   []string{w.roster()},
		Mode:    client.Shared,
		Purpose: client.PurposeWorkers,
		Value:   []byte(strconv.Itoa(w.n)),
	})
	if err != nil {
		return errors.Is(err, client.ErrLost), err
	}
	// It leaves last: a group with another number of partitions must not start while fn is running.
	defer func() { _ = place.Unlock(context.WithoutCancel(ctx)) }()
	bound, cancel := place.Bind(ctx)
	defer cancel()
	err = w.work(bound, place.Claims()[0].Token)
	return errors.Is(place.Err(), client.ErrLost) || errors.Is(err, errNotMember), err
}

// errNotMember means that a worker's claim is gone, although its Lock does not know that yet.
var errNotMember = errors.New("no longer among the workers")

// work follows the list of workers, and runs the partitions that are assigned to this one.
func (w *worker) work(ctx context.Context, self fencing.Token) error {
	ctx, fail := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer fail(nil)

	stop := map[int]context.CancelFunc{} // of the partitions that it has, or waits for
	for workers, err := range w.client.WatchHolders(ctx, w.roster()) {
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		assigned, err := w.assign(workers, self)
		if err != nil {
			return err
		}
		for partition, to := range assigned {
			switch mine := to == int64(self); {
			case mine && stop[partition] == nil:
				ctx, cancel := context.WithCancel(ctx)
				stop[partition] = cancel
				running.Go(func() {
					if err := w.run(ctx, partition); err != nil {
						fail(fmt.Errorf("partition %d: %w", partition, err))
					}
				})
			case !mine && stop[partition] != nil:
				stop[partition]()
				delete(stop, partition)
			}
		}
	}
	return context.Cause(ctx)
}

// assign returns the token of each partition's worker. A worker starts only when all that came before it have
// the same number of partitions; until then, the result is empty. A worker whose
// number differs from the oldest one's must leave.
func (w *worker) assign(workers []client.Claim, self fencing.Token) ([]int64, error) {
	if !slices.ContainsFunc(workers, func(c client.Claim) bool { return c.Token == self }) {
		return nil, errNotMember
	}
	if err := w.check(workers[0]); err != nil {
		return nil, err
	}
	var agreed []int64
	for _, other := range workers {
		if w.check(other) == nil {
			agreed = append(agreed, int64(other.Token))
		} else if other.Token < self {
			return nil, nil
		}
	}
	return assign.Partitions(w.n, agreed), nil
}

// check returns an error unless another worker has the same number of partitions.
func (w *worker) check(other client.Claim) error {
	if n, _ := strconv.Atoi(string(other.Value)); n != w.n {
		return fmt.Errorf("%w: %s has %d, and this one %d; to change it, stop all workers first",
			ErrWrongPartitions, cmp.Or(other.Owner, "an unnamed client"), n, w.n)
	}
	return nil
}

// run works on a partition until ctx ends.
func (w *worker) run(ctx context.Context, partition int) error {
	req := client.Request{Names: []string{w.group + "/" + strconv.Itoa(partition)}, Purpose: client.PurposePartition}
	work := func(ctx context.Context, l *client.Lock) error {
		err := w.fn(ctx, partition, l)
		if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			w.client.Logger().Error("the work on a partition has failed as it ended", "lock", l.Name(), "error", err)
		}
		return err
	}
	for {
		err := runWhileHeld(ctx, w.client, req, work)
		if err != nil && ctx.Err() == nil {
			return err
		}
		if !wait.Sleep(ctx, partitionPause) {
			return nil
		}
	}
}
