package client

import (
	"context"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// BrokenError says who has broken a claim, and why: it has the fields Lock, Token, User, By and Reason.
// Find it with [errors.As]. It comes with the error that says what to do: ErrLost for a session's lock or
// a waiter, ErrNotHeld for a hold, and ErrStale or ErrNotHeld from the store.
//
// It is absent if the break is more than an hour old, if the store was full, or if the session was
// lost before the holder noticed the break. The cause of a lock's context also lacks it if the cluster
// is slow, because the holder has to stop first; Unlock then looks again.
type BrokenError = keys.BrokenError

// Break takes a lock away from the client whose claim has this token. It deletes the
// claim. If the claim held the lock exclusively, the store's fence refuses the token from
// then on. The client notices the break within a second, and gets a [*BrokenError] with the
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
	return c.core.Break(ctx, core.BreakRequest{Name: name, Token: token, Reason: reason})
}

// BreakPermit is like [Client.Break], for a claim on a semaphore. No fence knows about permits.
func (c *Client) BreakPermit(ctx context.Context, name string, token fencing.Token, reason string) error {
	return c.core.Break(ctx, core.BreakRequest{Name: name, Semaphore: true, Token: token, Reason: reason})
}
