package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/internal/assign"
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
// [Client.Lock] fails, as in a full store. An error after fn's context has ended is only logged, to Config.Logger.
//
// Partition waits out any outage. When ctx ends, it returns an error that matches ctx.Err. A worker leaves
// when all its calls of fn have returned, and the others take over its partitions only then.
//
// All workers must pass the same n, from 1 to MaxPartitions; otherwise the later one gets [ErrWrongPartitions].
// To change it, stop them all. The workers are the shared holders of the lock "<group>/workers".
func (c *Client) Partition(ctx context.Context, group string, n int, fn func(ctx context.Context, partition int, l *Lock) error) error {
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
	client *Client
	group  string
	n      int
	fn     func(context.Context, int, *Lock) error
}

// roster returns the lock that all workers of the group share.
func (w *worker) roster() string { return w.group + "/workers" }

// joinAndWork joins the group, and works until it cannot go on. again reports whether it has lost its
// membership, and should rejoin.
func (w *worker) joinAndWork(ctx context.Context) (again bool, err error) {
	others, err := w.awaitWorkers(ctx, func([]Claim) bool { return true })
	if err == nil && len(others) > 0 {
		err = w.check(others[0]) // before anything is written
	}
	if err != nil {
		return false, err
	}
	place, err := w.client.lock(ctx, request{names: []string{w.roster()}, mode: keys.Shared, value: []byte(strconv.Itoa(w.n))})
	if err != nil {
		return errors.Is(err, ErrLost), err
	}
	// It leaves last: a group with another number of partitions must not start while fn is running.
	defer func() { _ = place.Unlock(context.WithoutCancel(ctx)) }()
	bound, cancel := place.bind(ctx)
	defer cancel()
	err = w.work(bound, place.ticket.token())
	return errors.Is(place.Err(), ErrLost) || errors.Is(err, errNotMember), err
}

// errNotMember means that a worker's claim is gone, although its handle does not know that yet.
var errNotMember = errors.New("no longer among the workers")

// work follows the list of workers, and runs the partitions that are assigned to this one.
func (w *worker) work(ctx context.Context, self fencing.Token) error {
	ctx, fail := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer fail(nil)

	stop := map[int]context.CancelFunc{} // of the partitions that it has, or waits for
	var last []Claim
	for {
		workers, err := w.awaitWorkers(ctx, func(now []Claim) bool { return last == nil || !slices.EqualFunc(now, last, sameToken) })
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		last = workers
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
}

func sameToken(a, b Claim) bool { return a.Token == b.Token }

// assign returns the token of each partition's worker. A worker starts only when all that came before it have
// the same number of partitions; until then, the result is empty. A worker whose
// number differs from the oldest one's must leave.
func (w *worker) assign(workers []Claim, self fencing.Token) ([]int64, error) {
	if !slices.ContainsFunc(workers, func(c Claim) bool { return c.Token == self }) {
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
func (w *worker) check(other Claim) error {
	if n, _ := strconv.Atoi(string(other.Value)); n != w.n {
		return fmt.Errorf("%w: %s has %d, and this one %d; to change it, stop all workers first", ErrWrongPartitions, ownerOf(other), n, w.n)
	}
	return nil
}

// awaitWorkers returns the workers, the oldest first, as soon as done accepts them.
func (w *worker) awaitWorkers(ctx context.Context, done func([]Claim) bool) (workers []Claim, _ error) {
	c := w.client
	read := func() error {
		info, err := c.Inspect(ctx, w.roster())
		workers = slices.DeleteFunc(info.Holders, Claim.Exclusive)
		return err
	}
	err := c.watchUntil(ctx, c.core.Space.Queue(w.roster()), clientv3.WithPrefix(), read, func() bool { return done(workers) })
	return workers, err
}

// run works on a partition until ctx ends.
func (w *worker) run(ctx context.Context, partition int) error {
	lock := func() (*Lock, error) { return w.client.Lock(ctx, w.group+"/"+strconv.Itoa(partition)) }
	work := func(ctx context.Context, l *Lock) error {
		err := w.fn(ctx, partition, l)
		if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			w.client.core.Log.Error("the work on a partition has failed as it ended", "lock", l.Name(), "error", err)
		}
		return err
	}
	for {
		err := w.client.runWhileHeld(ctx, lock, work)
		if err != nil && ctx.Err() == nil {
			return err
		}
		if !wait.Sleep(ctx, partitionPause) {
			return nil
		}
	}
}
