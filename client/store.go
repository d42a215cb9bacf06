package client

import (
	"context"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// KV returns the records behind a lock, for a service that was handed the holder's
// sequencer. It sends no request.
func (c *Client) KV(seq fencing.Sequencer) (kv.KV, error) {
	if err := c.core.ErrIfClosed(); err != nil {
		return nil, err
	}
	records, err := kvstore.NewDelegated(c.core, seq)
	if err != nil {
		return nil, err
	}
	return records, nil
}

// Check returns nil if seq belongs to the current holder. Otherwise it returns a *fencing.StaleError, ErrNotHeld
// or ErrNotIssued. The result may be out of date by the time it arrives, so use Check only to reject work early.
// To protect data, use a fence.
func (c *Client) Check(ctx context.Context, seq fencing.Sequencer) error {
	return kvstore.Check(ctx, c.core, seq)
}

// Peek reads a record without taking its lock. Use it for display only: the record may
// change at any time, so a write must not depend on it. See [Client.Update].
func (c *Client) Peek(ctx context.Context, lock, key string) (kv.Record, error) {
	return kvstore.Peek(ctx, c.core, lock, key)
}

// PeekList is like [Client.Peek], for the records whose keys begin with prefix.
func (c *Client) PeekList(ctx context.Context, lock, prefix string) ([]kv.Record, error) {
	return kvstore.PeekList(ctx, c.core, lock, prefix)
}
