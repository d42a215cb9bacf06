package client

import (
	"context"
	"iter"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
)

type LockInfo = core.LockInfo
type SemaphoreInfo = core.SemaphoreInfo

func (c *Client) Inspect(ctx context.Context, name string) (LockInfo, error) {
	return c.core.Inspect(ctx, name)
}
func (c *Client) InspectSemaphore(ctx context.Context, name string) (SemaphoreInfo, error) {
	return c.core.InspectSemaphore(ctx, name)
}
func (c *Client) List(ctx context.Context, prefix string) iter.Seq2[LockInfo, error] {
	return c.core.List(ctx, prefix)
}
func (c *Client) ListSemaphores(ctx context.Context, prefix string) ([]SemaphoreInfo, error) {
	return c.core.ListSemaphores(ctx, prefix)
}
func (c *Client) OldestToken(ctx context.Context) (fencing.Token, error) {
	return c.core.OldestToken(ctx)
}
