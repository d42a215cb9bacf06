package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Holders returns the claims that hold a lock, oldest first, or none if the lock is free. The result may be out
// of date by the time it arrives. Unlike Inspect, Holders does not read the waiters behind an exclusive holder,
// and returns that holder's value in full.
func (c *Client) Holders(ctx context.Context, name string) ([]Claim, error) {
	if err := fencing.CheckName(name); err != nil {
		return nil, err
	}
	holders, err := core.WhileOpen(ctx, c.core, func(ctx context.Context) ([]Claim, error) { return c.readHolders(ctx, name) })
	if err != nil {
		return nil, fmt.Errorf("holders of %q: %w", name, err)
	}
	return holders, nil
}

func (c *Client) readHolders(ctx context.Context, name string) ([]Claim, error) {
	oldest, _, err := c.core.Queue(name, keys.Exclusive).Holder(ctx, c.core.Conn, 0)
	switch {
	case err != nil || oldest == nil:
		return nil, err
	case oldest.Exclusive():
		return []Claim{oldest.Public()}, nil
	}
	info, err := c.Inspect(ctx, name)
	return info.Holders, err
}

// WatchHolders yields the result of [Client.Holders] immediately and again whenever it changes, until ctx ends
// or the loop exits. It may skip short-lived holders, but always yields the latest ones. It waits out outages,
// and also works with plain etcd. On failure, it yields an error and stops. The error is ctx's error, ErrClosed,
// a refusal by the cluster, or a TLS handshake failure if the client has never connected.
func (c *Client) WatchHolders(ctx context.Context, name string) iter.Seq2[[]Claim, error] {
	return func(yield func([]Claim, error) bool) {
		if err := fencing.CheckName(name); err != nil {
			yield(nil, err)
			return
		}
		ctx, cancel := core.Until(ctx, c.core.Context())
		defer cancel()
		var last []Claim
		var backoff wait.Backoff
		for first := true; ; {
			holders, err := c.readHolders(ctx, name)
			if err == nil && !first && sameClaims(holders, last) {
				holders, err = c.nextHolders(ctx, name, last)
			}
			if errors.Is(err, ErrUnavailable) && !c.core.Conn.HandshakeFailed() && backoff.Sleep(ctx) {
				continue
			}
			if err = cmp.Or(ctx.Err(), err); err != nil {
				yield(nil, fmt.Errorf("watch the holders of %q: %w", name, c.core.OrClosed(err)))
				return
			}
			if first || !sameClaims(holders, last) {
				first, last = false, holders
				if !yield(slices.Clone(holders), nil) {
					return
				}
			}
		}
	}
}

// nextHolders waits until a lock's holders differ from last.
func (c *Client) nextHolders(ctx context.Context, name string, last []Claim) ([]Claim, error) {
	key, option := c.core.Space.Queue(name), clientv3.WithPrefix()
	if len(last) == 1 && last[0].Mode == ModeExclusive { // the holder can change only when this claim is deleted
		key, option = last[0].Key, clientv3.WithFilterPut()
	}
	watched := conn.Watched{Keys: []string{key}, Options: []clientv3.OpOption{option}, Poll: queue.PollInterval}
	holders := last
	err := c.core.Conn.WaitForChange(ctx, watched, func(int64) (changed bool, err error) {
		holders, err = c.readHolders(ctx, name)
		return err == nil && !sameClaims(holders, last), err
	})
	return holders, err
}

func sameClaims(a, b []Claim) bool {
	return slices.EqualFunc(a, b, func(a, b Claim) bool { return a.Token == b.Token })
}
