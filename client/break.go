package client

import (
	"context"

	"github.com/fencelock/fencelock/internal/engine/breaks"
)

// Break deletes a claim, which takes a lock or permit away from its holder, or removes a waiter from its queue.
// Pass a claim from Inspect, InspectSemaphore or a [LockedError]; only its Lock, Mode and Token fields are used.
//
// If the claim held the lock exclusively, the fenced key-value store refuses its token from then on. The holder
// normally notices within a second; docs/reference/limits.md has the exceptions. It gets a [*fencing.BrokenError] that
// contains the caller's authenticated user, Config.Owner and reason. The reason must be a single line of at most 512
// bytes, and may be empty.
//
// SQL databases, Redis, files and other resources are not told about a break. They refuse the old holder as soon
// as the next holder has used them.
//
// A waiter whose claim is broken finds out when the claim ahead of it ends, or within 20 s at the latest.
//
// Break returns ErrNotHeld if there is no such claim, and ErrMalformed if the reason is invalid. It can also
// return ErrUnavailable or ErrUncertain; in both cases it is safe to retry.
func (c *Client) Break(ctx context.Context, claim Claim, reason string) error {
	req := breaks.Request{Name: claim.Lock, Semaphore: claim.Mode == ModePermit, Token: claim.Token, Reason: reason}
	return breaks.Break(ctx, c.core, req)
}
