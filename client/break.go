package client

import (
	"context"

	"github.com/fencelock/fencelock/internal/engine/breaks"
)

// Break takes a lock or a permit away from its holder, or a waiter out of its queue, by deleting the claim. Pass
// one that Inspect, InspectSemaphore or a [LockedError] has returned; only its Lock, Mode and Token are used.
//
// If the claim held the lock exclusively, the store's fence refuses the token from
// then on. The client notices the break within a second, and gets a [*fencing.BrokenError] with the
// authenticated user, Config.Owner and the reason: one line of at most 512 bytes, or "".
// If the client's member has just failed, it may take a few seconds to notice.
//
// SQL, Redis, files and other resources do not learn of a break. They refuse the client
// as soon as the next holder has used them.
//
// A waiter that is broken finds out when the claim ahead of it ends, and otherwise within 20 s.
//
// Break returns ErrNotHeld if there is no such claim, ErrMalformed for an invalid reason,
// ErrUnavailable, or ErrUncertain, after which it is safe to call it again.
func (c *Client) Break(ctx context.Context, claim Claim, reason string) error {
	return breaks.Break(ctx, c.core, breaks.Request{Name: claim.Lock, Semaphore: claim.Mode == ModePermit, Token: claim.Token, Reason: reason})
}
