package recipe

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// avoidTime is how long a worker leaves a partition to other workers after a failed call.
const avoidTime = time.Minute

// maxTaking is how many partitions a worker asks for at a time. Without this limit, its answer to a roll call could be
// stuck behind thousands of lock requests.
const maxTaking = 100

// partition is what a worker knows about one partition.
type partition struct {
	number int
	name   string             // the name of the partition's lock
	stop   context.CancelFunc // nil unless the partition is wanted; owned by the planning goroutine

	// turn is full while a goroutine serves the partition. The previous goroutine may still be stopping when the next one starts.
	turn      chan struct{}
	backoff   wait.Backoff // guarded by turn
	notBefore time.Time    // the earliest start of the next call; guarded by turn
	lastCall  *call        // nil before the first call; guarded by turn

	// working is true from the start of a call until a call fails or outlasts its lock, or the partition moves.
	working atomic.Bool

	mu         sync.Mutex
	hanging    bool // lastCall has outlasted its lock, and has not returned yet
	avoidUntil time.Time
}

func newPartition(number int, name string) *partition {
	backoff := wait.Backoff{Min: minRetryPause, Max: maxRetryPause}
	return &partition{number: number, name: name, turn: make(chan struct{}, 1), backoff: backoff}
}

// noteFailure leaves the partition to other workers for avoidTime.
func (p *partition) noteFailure() {
	p.working.Store(false)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.avoidUntil = time.Now().Add(avoidTime)
}

// noteHang leaves the partition to other workers until a call has returned, and for avoidTime after that.
func (p *partition) noteHang(c *call) {
	p.working.Store(false)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.hanging = true

	go func() {
		<-c.done
		p.mu.Lock()
		defer p.mu.Unlock()
		p.hanging = false
		p.avoidUntil = time.Now().Add(avoidTime)
	}()
}

// avoided reports whether another worker should have the partition.
func (p *partition) avoided(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.hanging || now.Before(p.avoidUntil)
}

func (p *partition) hangs() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.hanging
}

// serve works on a partition until ctx ends, the cluster refuses its lock, or the function returns too early.
func (w *worker) serve(ctx context.Context, p *partition) error {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	defer p.working.Store(false)

	for wait.Sleep(ctx, time.Until(p.notBefore)) {
		p.lastCall.join(ctx)
		if ctx.Err() != nil {
			break
		}
		lock, err := w.take(ctx, p)
		if err != nil {
			return err
		}

		began := time.Now()
		p.working.Store(true)
		stopped := false // whether ctx had ended by the time the call returned
		err = lock.Do(ctx, func(bound context.Context, lock *client.Lock) error {
			err := w.call(bound, p, lock)
			stopped = ctx.Err() != nil
			return err
		})

		if time.Since(began) >= maxRetryPause {
			p.backoff.Reset()
		}
		ended := lock.Err()
		lost := errors.Is(ended, client.ErrLost) || errors.Is(ended, client.ErrClosed)

		var pause time.Duration
		switch {
		case errors.Is(ended, client.ErrOverdue), errors.Is(err, errStillRunning), err != nil && !stopped && !lost:
			p.noteFailure()
			// sim:reached partition: its function fails
			pause = p.backoff.Next()
			failureLog(w.engine).Error("the work on a partition has failed, and will be retried", "lock", p.name, "error", err)
		case lost:
			// sim:reached partition: its lock is lost
			pause = planInterval
			w.engine.Log.Warn("the lock of a partition was lost", "lock", p.name, "error", err)
		case !stopped:
			return errReturnedEarly
		case err != nil && !errors.Is(err, ctx.Err()):
			failureLog(w.engine).Error("the work on a partition has failed as it ended", "lock", p.name, "error", err)
		}
		p.notBefore = time.Now().Add(pause)
	}
	return ctx.Err()
}

// take waits for the lock of a partition without queueing: the claim of a waiter that has died would
// keep the partition idle for another TTL, and no other worker could take over.
func (w *worker) take(ctx context.Context, p *partition) (*client.Lock, error) {
	opts := client.Options{Try: true, MaxSilence: w.group.MaxSilence, Labels: keys.Partition.Labels()}
	var backoff wait.Backoff
	for {
		select {
		case w.taking <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		lock, err := w.client.Acquire(ctx, p.name, opts)
		<-w.taking

		switch {
		case errors.Is(err, client.ErrLocked):
			for holders, err := range w.client.WatchHolders(ctx, p.name) {
				if err != nil {
					return nil, err
				}
				if len(holders) == 0 {
					break
				}
			}
		case !isTransient(err) || !backoff.Sleep(ctx):
			return lock, err
		}
	}
}

// call runs the function for a partition, and returns the result of that call.
func (w *worker) call(ctx context.Context, p *partition, lock *client.Lock) error {
	c := startCall(ctx, lock, func(ctx context.Context, l *client.Lock) error { return w.fn(ctx, l, p.number) })
	p.lastCall = c

	c.join(lock.Context())
	if errors.Is(lock.Err(), client.ErrOverdue) {
		p.noteFailure() // the next worker need not wait for the call
	}

	err := c.result()
	if errors.Is(err, errStillRunning) {
		p.noteHang(c)
	}
	return err
}
