package client

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/fencelock/fencelock/client/internal/mirror"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// EventKind says what happened to a claim.
type EventKind string

// The kinds of events.
const (
	Waiting   EventKind = mirror.Waiting   // it was put behind other claims
	Acquired  EventKind = mirror.Acquired  // it holds the lock from now on
	Released  EventKind = mirror.Released  // it held the lock, and its owner released it
	Withdrawn EventKind = mirror.Withdrawn // it was waiting, and its owner removed it
	Lost      EventKind = mirror.Lost      // it ended with its session's lease
	Broken    EventKind = mirror.Broken    // another client deleted it
)

// Event is one change in a lock's queue.
type Event struct {
	Kind     EventKind
	Claim    Claim
	Revision int64 // of the store
	Held     bool  // the claim has ended, and it held the lock rather than waited for it

	// Break has the User, By and Reason of a Broken claim. It is nil if the store was full, or if another
	// tool has deleted the claim.
	Break *keys.BreakValue
}

// Watch yields the changes in the queues of all locks whose names begin with prefix, in
// order, from now on, until ctx ends or the loop exits. If the watch falls behind a
// compaction of the store, Watch reads the queues and continues with the differences. If
// it fails, it yields an error and stops. The error is that of ctx, ErrClosed,
// ErrUnavailable, ErrFellBehind, or the cluster's refusal.
//
// For a user who has rights for no more than the prefix, only the events of each lock are in
// order: those of two locks may overtake each other.
//
// Watch finds out from the store's history why a claim has ended. If that history has
// been compacted, it reports the claim as Released or Withdrawn. It also does so for
// claims that were broken while the watch was behind.
//
// Up to 8 MiB of changes wait in memory for the loop. If it is slower than that, Watch yields
// those and then ErrFellBehind. Claims are abridged, as in [LockInfo].
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		events, err := c.StartWatch(ctx, prefix)
		if err != nil {
			yield(Event{}, err)
			return
		}
		events(yield)
	}
}

// StartWatch is like [Client.Watch], but returns only once the watch has its starting revision:
// the events include every change made after that, even if the loop over them begins later. After
// ErrFellBehind or a denied permission, another loop continues where the last one ended, from the store's history.
// Otherwise they can be iterated once. Nothing runs before the loop, so there is nothing to close.
func (c *Client) StartWatch(ctx context.Context, prefix string) (iter.Seq2[Event, error], error) {
	if err := keys.CheckPrefix(prefix); err != nil {
		return nil, err
	}
	wrap := func(err error) error {
		return fmt.Errorf("watch locks that begin with %q: %w", prefix, c.core.OrClosed(err))
	}
	starting, cancel := core.Until(ctx, c.core.Context())
	defer cancel()
	m, err := mirror.New(starting, c.core.Conn, c.core.Space, prefix)
	if err != nil {
		return nil, wrap(err)
	}
	return func(yield func(Event, error) bool) {
		ctx, cancel := core.Until(ctx, c.core.Context())
		defer cancel()
		err := m.Follow(ctx, func(e mirror.Event) bool {
			return yield(Event{Kind: EventKind(e.Kind), Claim: e.Claim, Revision: e.Revision, Held: e.Held, Break: e.Break}, nil)
		})
		if err != nil && !errors.Is(err, mirror.ErrLeft) {
			yield(Event{}, wrap(err))
		}
	}, nil
}
