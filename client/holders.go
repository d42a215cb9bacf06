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

// Holders returns the claims that hold a lock, the oldest first, or none if it is free. They may have changed
// when the answer arrives. Unlike Inspect, it does not read the waiters behind an exclusive holder, and does not shorten
// that holder's value.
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
		return []Claim{claimOf(*oldest)}, nil
	}
	info, err := c.Inspect(ctx, name)
	return info.Holders, err
}

// WatchHolders yields what [Client.Holders] returns, at once and then whenever it changes, until ctx ends or the
// loop exits. It may skip holders that are soon replaced, but not the latest ones. It waits out outages, and works
// on a plain etcd, too. If it fails, it yields an error and stops: that of ctx, ErrClosed, the cluster's refusal,
// or a failed TLS handshake of a client that has never been connected.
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

// nextHolders waits until a lock's holders are no longer the same.
func (c *Client) nextHolders(ctx context.Context, name string, last []Claim) ([]Claim, error) {
	key, option := c.core.Space.Queue(name), clientv3.WithPrefix()
	if len(last) == 1 && last[0].Mode == ModeExclusive { // nothing but its end can change who holds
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
