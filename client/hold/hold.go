// Package hold takes locks that belong to no process. A lock from [client.Client.Lock] is renewed in the
// background and ends with its process, whereas a hold lasts for its TTL whatever becomes of the process,
// and anyone who has its sequencer can renew or release it, through any client.
//
// Use a hold when one program takes a lock and another releases it, as the steps of a pipeline do. Nobody
// tells the holder when a hold ends, so protect the writes with a fence. The commands acquire, renew and
// release, and the HTTP API, take the same holds.
//
// The errors are those of package client.
package hold

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
)

// Request says which lock to hold, and for how long.
type Request struct {
	Name string        // the lock, which is held exclusively
	TTL  time.Duration // in whole seconds, at least [client.MinTTL]
	Wait time.Duration // how long to wait if the lock is taken; 0: do not wait

	Owner  string            // default [client.Config.Owner]
	Reason string            // for people; leave it empty if a running program renews the hold
	Labels map[string]string // shown with the claim
}

// Hold is a lock that is held until its TTL ends.
type Hold struct {
	// Sequencer identifies the hold, and is what fences check. To hand the hold to another
	// program, pass its text form, which [fencing.ParseSequencer] reads.
	Sequencer fencing.Sequencer

	TTL time.Duration // as the cluster has granted it
}

// Acquire takes a lock for at least req.TTL. It returns a [*client.LockedError] if the lock is still taken
// after req.Wait, and [client.ErrNotHeld] if its claim was broken or has expired meanwhile. After [client.ErrUncertain],
// the request may have left a claim: for at most a minute, or, if the error names its sequencer, for the time that the error says.
//
// Unlike Lock, it fails with [client.ErrUnavailable] if its claim cannot be put within the request timeout.
// If ctx ends while it has a claim, it takes up to the request timeout to delete that.
func Acquire(ctx context.Context, c *client.Client, req Request) (Hold, error) {
	held, err := remote.Acquire(ctx, core.Of(c), remote.Request{
		Name:   req.Name,
		TTL:    req.TTL,
		Wait:   req.Wait,
		Owner:  req.Owner,
		Reason: req.Reason,
		Labels: req.Labels,
	})
	return Hold{held.Sequencer, held.TTL}, err
}

// Renew extends a hold by ttl from now, or by its current TTL if ttl is 0. The token stays the same.
// It never acquires the lock again: if the hold has ended, it returns [client.ErrNotHeld]. After
// [client.ErrUncertain], the hold has either TTL until it is renewed again. Of renewals that overlap,
// any one may decide the TTL.
//
// A full store and an overloaded cluster refuse another TTL. Renew then renews the hold with the one it has,
// and returns an error. Under overload, that is [client.ErrUnavailable], and comes with the Hold and its TTL.
func Renew(ctx context.Context, c *client.Client, seq fencing.Sequencer, ttl time.Duration) (Hold, error) {
	held, err := remote.Renew(ctx, core.Of(c), remote.ID{Sequencer: seq}, ttl)
	return Hold{held.Sequencer, held.TTL}, err
}

// Release ends a hold. It keeps trying until the request timeout, even if ctx ends, since nobody else would
// release it. If the hold has ended, it returns [client.ErrNotHeld].
func Release(ctx context.Context, c *client.Client, seq fencing.Sequencer) error {
	return remote.Release(ctx, core.Of(c), remote.ID{Sequencer: seq})
}
