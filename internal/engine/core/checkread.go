package core

import (
	"context"
	"slices"

	"github.com/fencelock/fencelock/fencing"
)

// CheckRead returns nil if the user may read all locks and semaphores whose names begin with
// prefix. Otherwise it returns the cluster's refusal, or ErrUnavailable. It reads nothing, takes
// constant time, and needs no quorum.
func (c *Core) CheckRead(ctx context.Context, prefix string) error {
	if err := fencing.CheckPrefix(prefix); err != nil {
		return err
	}
	ranges := slices.Concat(c.Space.LockRanges(prefix), c.Space.SemaphoreRanges(prefix))
	return c.WhileOpen(ctx, func(ctx context.Context) error { return c.Conn.CheckRead(ctx, ranges...) })
}
