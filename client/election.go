package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/queue"
	"github.com/fencelock/fencelock/internal/wait"
)

// ErrNoLeader means that the election has no leader at the moment.
var ErrNoLeader = errors.New("no leader")

// Campaign waits until this candidate leads, as [Client.Lock] waits for a lock. An
// election is a lock whose claims carry a value for others to read. The value cannot be
// changed later. To resign, call Unlock. [Client.Lead] also campaigns again after a loss.
func (l locker) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return l.Acquire(ctx, Request{Name: name, Value: append([]byte{}, value...)}) // not nil, see turnstiles.enter
}

// Lead takes part in an election until ctx ends. Whenever this process leads, it runs fn with a context
// that carries the token. If the leadership is lost, Lead cancels that context, waits for fn to return,
// and campaigns again. It waits out any outage. value is what others see as [Client.Leader]; it may be nil.
//
// A leader that is paused does not see its context end, and overlaps its successor. Only a fence
// stops its writes.
//
// If fn returns while this process still leads, Lead resigns and returns fn's result, unless that
// is ErrUnavailable or ErrUncertain: then it campaigns again. When ctx ends, Lead waits for fn, resigns,
// and returns an error that matches ctx.Err. It also returns any error that [Client.Lock] does not retry,
// such as that of a full store.
func (c *Client) Lead(ctx context.Context, name string, value []byte, fn func(ctx context.Context, l *Lock) error) error {
	return c.runWhileHeld(ctx, func() (*Lock, error) { return c.Campaign(ctx, name, value) }, fn)
}

// runWhileHeld runs fn with a lock, and starts over after a loss or an outage.
func (c *Client) runWhileHeld(ctx context.Context, acquire func() (*Lock, error), fn func(context.Context, *Lock) error) error {
	for {
		lock, err := acquire()
		if lock != nil {
			err = lock.do(ctx, fn)
		}
		switch {
		case ctx.Err() != nil:
			return withCause(cmp.Or(err, ctx.Err()), ctx.Err())
		case lock == nil && !errors.Is(err, ErrLost):
			return err
		case lock != nil && !errors.Is(lock.Err(), ErrLost) && !isOutage(err):
			return err
		}
		c.core.Log.Warn("interrupted, taking the lock again", "error", err)
		wait.Sleep(ctx, restartDelay)
	}
}

// restartDelay keeps a function that fails at once from taking its lock thousands of times a second.
const restartDelay = 100 * time.Millisecond

// Leader returns the leader's claim, including its value, or ErrNoLeader if there is
// none. The leader may have changed when the answer arrives.
func (c *Client) Leader(ctx context.Context, name string) (Claim, error) {
	if err := keys.CheckName(name); err != nil {
		return Claim{}, err
	}
	leader, err := core.WhileOpen(ctx, c.core, func(ctx context.Context) (*Claim, error) { return c.leader(ctx, name) })
	switch {
	case err != nil:
		return Claim{}, fmt.Errorf("leader of %q: %w", name, err)
	case leader == nil:
		return Claim{}, fmt.Errorf("leader of %q: %w", name, ErrNoLeader)
	}
	return *leader, nil
}

// WatchLeader yields the current leader's claim, and then that of each new leader, until ctx
// ends or the loop exits. It may skip leaders that are soon replaced, but not the latest
// one. If it fails, it yields an error and stops. The error is that of ctx, ErrClosed, or
// the cluster's refusal.
func (c *Client) WatchLeader(ctx context.Context, name string) iter.Seq2[Claim, error] {
	return func(yield func(Claim, error) bool) {
		if err := keys.CheckName(name); err != nil {
			yield(Claim{}, err)
			return
		}
		ctx, cancel := core.Until(ctx, c.core.Context())
		defer cancel()
		var last Claim
		for {
			next, err := c.nextLeader(ctx, name, last)
			if err != nil {
				yield(Claim{}, fmt.Errorf("watch the leader of %q: %w", name, c.core.OrClosed(err)))
				return
			}
			if last = next; !yield(next, nil) {
				return
			}
		}
	}
}

// leader returns the oldest claim on a lock, or nil.
func (c *Client) leader(ctx context.Context, name string) (*Claim, error) {
	leader, _, err := c.core.Queue(name, keys.Exclusive).Holder(ctx, c.core.Conn, 0)
	return leader, err
}

// nextLeader waits for a leader other than the last one.
func (c *Client) nextLeader(ctx context.Context, name string, last Claim) (Claim, error) {
	var leader *Claim
	read := func() (err error) {
		leader, err = c.leader(ctx, name)
		return err
	}
	var err error
	if last.Token != 0 {
		err = c.watchUntil(ctx, last.Key, clientv3.WithFilterPut(), read, func() bool { return leader == nil || leader.Token != last.Token })
	}
	if err == nil && leader == nil { // any new claim will lead
		err = c.watchUntil(ctx, c.core.Space.Queue(name), clientv3.WithPrefix(), read, func() bool { return leader != nil })
	}
	if err != nil {
		return Claim{}, err
	}
	return *leader, nil
}

// watchUntil calls read now and whenever a key may have changed, until done reports true. It keeps
// trying until ctx ends or the cluster refuses.
func (c *Client) watchUntil(ctx context.Context, key string, option clientv3.OpOption, read func() error, done func() bool) error {
	watched := conn.Watched{Keys: []string{key}, Options: []clientv3.OpOption{option}, Poll: queue.PollInterval}
	var backoff wait.Backoff
	for {
		err := read()
		if err == nil && !done() {
			err = c.core.Conn.WaitForChange(ctx, watched, func(int64) (bool, error) {
				err := read()
				return done(), err
			})
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, ErrUnavailable) && !c.core.Conn.HandshakeFailed():
			backoff.Sleep(ctx)
		case err != nil || done():
			return err
		}
	}
}
