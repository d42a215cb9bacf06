package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// ErrNoLeader means that the election has no leader at the moment.
var ErrNoLeader = errors.New("no leader")

// Campaign waits until this candidate leads, as [Client.Lock] waits for a lock. An
// election is a lock whose claims carry a value for others to read. The value cannot be
// changed later. To resign, call Unlock.
func (c *Client) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return c.Acquire(ctx, candidacy(name, value))
}

// Campaign is like [Client.Campaign], but uses this session.
func (s *Session) Campaign(ctx context.Context, name string, value []byte) (*Lock, error) {
	return s.Acquire(ctx, candidacy(name, value))
}

func candidacy(name string, value []byte) Request {
	if value == nil {
		value = []byte{} // not nil, so that candidates never wait in a local queue; see queuesLocally
	}
	return Request{Name: name, Value: value}
}

// Leader returns the leader's claim, including its value, or ErrNoLeader if there is
// none. The leader may have changed when the answer arrives.
func (c *Client) Leader(ctx context.Context, name string) (Claim, error) {
	if err := keys.CheckName(name); err != nil {
		return Claim{}, err
	}
	var leader *Claim
	err := c.during(ctx, func(ctx context.Context) (err error) {
		leader, err = c.oldestClaim(ctx, name, claims.Exclusive)
		return err
	})
	switch {
	case err != nil:
		return Claim{}, fmt.Errorf("leader of %q: %w", name, err)
	case leader == nil:
		return Claim{}, fmt.Errorf("leader of %q: %w", name, ErrNoLeader)
	}
	return *leader, nil
}

// Observe yields the current leader's claim, and then that of each new leader, until ctx
// ends or the loop exits. It may skip leaders that are soon replaced, but not the latest
// one. If it fails, it yields an error and stops. The error is that of ctx, ErrClosed, or
// the cluster's refusal.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[Claim, error] {
	return func(yield func(Claim, error) bool) {
		if err := keys.CheckName(name); err != nil {
			yield(Claim{}, err)
			return
		}
		ctx, cancel := until(ctx, c.ctx)
		defer cancel()
		var last Claim
		for {
			next, err := c.nextLeader(ctx, name, last)
			if err != nil {
				yield(Claim{}, fmt.Errorf("observe %q: %w", name, c.orClosed(err)))
				return
			}
			if last = next; !yield(next, nil) {
				return
			}
		}
	}
}

// nextLeader waits for a leader other than the last one. It keeps trying until ctx ends
// or the cluster refuses.
func (c *Client) nextLeader(ctx context.Context, name string, last Claim) (Claim, error) {
	for ctx.Err() == nil {
		leader, err := c.change(ctx, name, last)
		if err == nil {
			return leader, nil
		}
		c.log.Debug("observe: watch again", "election", name, "error", err)
		if _, err := c.oldestClaim(ctx, name, claims.Exclusive); outcome.Certain(err) {
			return Claim{}, err
		}
		outcome.Pause(ctx, watchPause)
	}
	return Claim{}, ctx.Err()
}

// change waits for another leader, with a single watch. On error, the caller must watch
// again.
func (c *Client) change(ctx context.Context, name string, last Claim) (Claim, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key, opts := last.Key, []clientv3.OpOption{clientv3.WithFilterPut()}
	if key == "" { // there is no leader: the next claim will lead
		key, opts = c.space.Queue(name), []clientv3.OpOption{clientv3.WithPrefix()}
	}
	end, _, err := c.members.Watch(ctx, c.etcd, key, opts...)
	if err != nil {
		return Claim{}, err
	}
	late := c.members.StandbyWatch(ctx, c.etcd, key, opts...)
	for {
		leader, err := c.oldestClaim(ctx, name, claims.Exclusive)
		if err != nil {
			return Claim{}, err
		}
		if leader != nil && leader.Token != last.Token {
			return *leader, nil
		}
		if leader == nil && last.Key != "" { // there is no leader: any candidate may be next
			return c.change(ctx, name, Claim{ClaimValue: last.ClaimValue, Token: last.Token})
		}
		select {
		case event, open := <-end:
			if !open || event.Err() != nil {
				return Claim{}, errors.Join(outcome.ErrWatchClosed, event.Err())
			}
		case <-late:
		case <-time.After(pollEvery + rand.N(pollEvery)):
		case <-ctx.Done():
			return Claim{}, ctx.Err()
		}
	}
}
