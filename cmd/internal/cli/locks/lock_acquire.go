package locks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/fencing"
)

// handle is what the client's handles of locks and permits have in common.
type handle interface {
	supervisor.Holding
	Context() context.Context
	TTL() time.Duration
	Unlock(context.Context) error
}

// holding is what a lockPlan has acquired.
type holding struct {
	handle
	client     *client.Client
	plan       *lockPlan
	sequencers []fencing.Sequencer // in the order of the arguments; none for a shared lock or a permit
}

// acquireInterruptibly is like acquire, but a signal ends the wait, with the exit code that a
// shell reports for a process killed by that signal.
func acquireInterruptibly(ctx context.Context, a *app.App, c *client.Client, p *lockPlan, signals <-chan os.Signal) (*holding, error) {
	ctx, cancel := context.WithCancel(ctx)
	var received os.Signal
	var listener sync.WaitGroup
	listener.Go(func() {
		select {
		case received = <-signals:
			cancel()
		case <-ctx.Done():
		}
	})
	h, err := acquire(ctx, a, c, p)
	cancel()
	listener.Wait()
	if received == nil {
		return h, err
	}
	if err == nil { // the lock and the signal came at the same time
		h.release()
	}
	return nil, &app.ExitError{
		Code: 128 + int(received.(syscall.Signal)),
		Err:  fmt.Errorf("%v: the wait was interrupted by a signal (%v)", p, received),
	}
}

// acquire waits for the lock. The only limit on the wait is --wait: while the cluster is
// away, the client keeps trying.
func acquire(ctx context.Context, a *app.App, c *client.Client, p *lockPlan) (*holding, error) {
	if p.wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.wait)
		defer cancel()
	}
	if !p.quiet {
		stopReporting := reportWaiting(ctx, a, c, p)
		defer stopReporting()
	}

	lock := p.lockExclusive
	switch {
	case p.job != nil:
		lock = p.lockJob
	case len(p.names) > 1:
		lock = p.lockAll
	case p.limit > 0:
		lock = p.acquirePermit
	case p.shared:
		lock = p.lockShared
	}
	h, err := lock(ctx, c)
	if err != nil {
		return nil, err
	}
	h.client = c
	return h, nil
}

func (p *lockPlan) lockExclusive(ctx context.Context, c *client.Client) (*holding, error) {
	l, err := c.Acquire(ctx, client.Request{Name: p.names[0], Try: p.try})
	if err != nil {
		return nil, err
	}
	return &holding{handle: l, plan: p, sequencers: []fencing.Sequencer{l.Sequencer()}}, nil
}

func (p *lockPlan) lockAll(ctx context.Context, c *client.Client) (*holding, error) {
	lock := c.LockAll
	if p.try {
		lock = c.TryLockAll
	}
	l, err := lock(ctx, p.names...)
	if err != nil {
		return nil, err
	}
	h := &holding{handle: l, plan: p}
	for _, name := range p.names {
		h.sequencers = append(h.sequencers, l.Sequencer(name))
	}
	return h, nil
}

func (p *lockPlan) lockShared(ctx context.Context, c *client.Client) (*holding, error) {
	lock := c.LockShared
	if p.try {
		lock = c.TryLockShared
	}
	l, err := lock(ctx, p.names[0])
	if err != nil {
		return nil, err
	}
	return &holding{handle: l, plan: p}, nil
}

func (p *lockPlan) acquirePermit(ctx context.Context, c *client.Client) (*holding, error) {
	semaphore := c.Semaphore(p.names[0], p.limit)
	acquire := semaphore.Acquire
	if p.try {
		acquire = semaphore.TryAcquire
	}
	permit, err := acquire(ctx)
	if err != nil {
		return nil, err
	}
	return &holding{handle: permit, plan: p}, nil
}

// release releases the lock. If the lock had been lost, it returns the reason. A release with
// an unknown outcome only yields a note, because the lock ends with its session.
func (h *holding) release() (note string, lost error) {
	lost = h.Err()
	deadline := h.Deadline()
	err := h.Unlock(context.Background())
	switch {
	case err == nil:
		return "", nil
	case lost != nil:
		return "", h.Err() // Unlock may have found out more
	case errors.Is(err, client.ErrLost) && time.Now().Before(deadline):
		return "", err // the claim had been deleted
	}
	note = fmt.Sprintf("%v; the lock expires after its TTL of %v, which only counts down while the cluster has a majority", err, h.TTL())
	return note, nil
}
