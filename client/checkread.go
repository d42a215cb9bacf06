package client

import (
	"context"
	"slices"

	"github.com/fencelock/fencelock/fencing/keys"
)

// CheckRead returns nil if the user may read all locks and semaphores whose names begin with
// prefix. Otherwise it returns the cluster's refusal, or ErrUnavailable. It reads nothing, takes
// constant time, and needs no quorum.
//
// etcd checks permissions only when a watch begins. A program that passes on the events of
// [Client.Watch] can call CheckRead regularly to notice that a permission has been revoked.
func (c *Client) CheckRead(ctx context.Context, prefix string) error {
	if err := keys.CheckPrefix(prefix); err != nil {
		return err
	}
	ranges := slices.Concat(c.space.LockRanges(prefix), c.space.SemaphoreRanges(prefix))
	return c.whileOpen(ctx, func(ctx context.Context) error { return c.conn.CheckRead(ctx, ranges...) })
}
