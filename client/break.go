package client

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
)

// Break takes a lock or a permit away from the client whose claim has this token. It deletes the
// claim. If the claim held the lock exclusively, the store's fence refuses the token from
// then on. The client notices the break within a second, and gets a [*fencing.BrokenError] with the
// authenticated user, Config.Owner and the reason: one line of at most 512 bytes, or "".
//
// SQL, Redis, files and other resources do not learn of a break. They refuse the client
// as soon as the next holder has used them.
//
// A waiter that is broken finds out when the claim ahead of it ends, and otherwise within 20 s.
//
// Break returns ErrNotHeld if no claim has the token, ErrMalformed for an invalid reason,
// ErrUnavailable, or ErrUncertain, after which it is safe to call it again.
func (c *Client) Break(ctx context.Context, name string, token fencing.Token, reason string) error {
	req := core.BreakRequest{Name: name, Token: token, Reason: reason}
	onLock := c.core.Break(ctx, req)
	if !errors.Is(onLock, core.ErrNoSuchClaim) {
		return onLock
	}
	req.Semaphore = true // no two requests have the same token, so the claim can only be the one that is meant
	if onSemaphore := c.core.Break(ctx, req); !errors.Is(onSemaphore, core.ErrNoSuchClaim) && !errors.Is(onSemaphore, rpctypes.ErrPermissionDenied) {
		return onSemaphore
	}
	return onLock
}
