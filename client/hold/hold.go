// Package hold takes locks that are not tied to a process. A lock from [client.Client.Lock] is renewed in the
// background and ends with its process. A hold, in contrast, lasts for its TTL no matter what happens to the
// process, and anyone who has its sequencer can renew or release it through any client.
//
// Use a hold when one program takes a lock and another releases it, as in the steps of a pipeline. The holder is
// not notified when a hold ends, so protect its writes with a fence. The acquire, renew and release commands and
// the HTTP API operate on the same holds.
//
// The errors are those of package client.
package hold

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Request says which lock to hold, and for how long.
type Request struct {
	Name string        // the lock, which is held exclusively
	TTL  time.Duration // in whole seconds, at least 1 s
	Wait time.Duration // how long to wait if the lock is taken; 0: do not wait

	Owner  string            // default [client.Config.Owner]
	Reason string            // human-readable; leave it empty if a running program renews the hold
	Labels map[string]string // shown with the claim
}

// Hold is a lock that is held until its TTL expires.
type Hold struct {
	// Sequencer identifies the hold, and is what fences check. To hand the hold to another
	// program, pass its text form, which [fencing.ParseSequencer] reads.
	Sequencer fencing.Sequencer

	TTL time.Duration // the hold's minimum lifetime, from when it was acquired or renewed
}

// Acquire takes a lock for at least req.TTL. It returns a [*client.LockedError] if the lock is still taken after req.Wait, and
// [client.ErrNotHeld] if the claim was broken or expired during the wait. After [client.ErrUncertain], a claim may have been left
// behind. It expires within a minute or, if the error names its sequencer, after the time given in the error.
//
// Unlike Lock, Acquire fails with [client.ErrUnavailable] if it cannot put its claim within the request timeout.
// If ctx ends after the claim was put, Acquire may take up to the request timeout to delete it.
func Acquire(ctx context.Context, c *client.Client, req Request) (Hold, error) {
	held, err := remote.Acquire(ctx, core.Of(c), remote.Request{
		Name:     req.Name,
		TTL:      req.TTL,
		Wait:     req.Wait,
		Claimant: keys.Claimant{Owner: req.Owner, Reason: req.Reason, Labels: req.Labels},
	})
	return Hold{held.Sequencer, held.TTL}, conn.ExplainDenial(err, req.Name)
}

// Renew extends a hold to ttl from now, or to its current TTL from now if ttl is 0. The token stays the same.
// Renew never reacquires the lock: if the hold has ended, it returns [client.ErrNotHeld]. After
// [client.ErrUncertain], the hold has either the old or the new TTL until it is renewed again. If renewals
// overlap, any of them may determine the TTL.
//
// The TTL cannot be changed while the store is full or the cluster is overloaded. Renew then renews the hold with its current TTL
// and returns an error. Under overload, the error is [client.ErrUnavailable], and the Hold and its TTL are returned as well.
func Renew(ctx context.Context, c *client.Client, seq fencing.Sequencer, ttl time.Duration) (Hold, error) {
	held, err := remote.Renew(ctx, core.Of(c), remote.ID{Sequencer: seq}, ttl)
	return Hold{held.Sequencer, held.TTL}, conn.ExplainDenial(err, seq.Lock)
}

// Release ends a hold. It keeps trying until the request timeout, even if ctx ends, since nobody else would
// release it. If the hold has ended, it returns [client.ErrNotHeld].
func Release(ctx context.Context, c *client.Client, seq fencing.Sequencer) error {
	return conn.ExplainDenial(remote.Release(ctx, core.Of(c), remote.ID{Sequencer: seq}), seq.Lock)
}
