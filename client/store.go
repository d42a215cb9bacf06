package client

import (
	"context"
	"iter"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// KV returns the records behind a lock, for a service that was handed the holder's sequencer. It sends no request, so a
// stale sequencer is refused only by the first operation. KV itself returns ErrMissing, ErrMalformed or ErrInvalidName
// if seq is empty or invalid, and ErrClosed if the client is closed.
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

// PeekAll is like [Client.Peek], for all records of the locks whose names begin with prefix. The empty prefix means all
// locks, and "accounts/" does not include the lock "accounts". It needs only the right to read that prefix. The records of
// one lock come together, sorted by key. As in [kv.Reader.List], the record of a job's last run is omitted.
//
// All records are read at one revision, so the loop sees either all changes of an update or none. They are read in pages
// of a few MiB at most as the loop proceeds, and the request timeout applies to each page.
//
// If PeekAll fails, it yields an error and stops, and the records so far are incomplete. A slow loop fails with etcd's
// rpctypes.ErrCompacted once the members have discarded its revision. By default they keep it for five minutes, space
// permitting. Start over in that case.
func (c *Client) PeekAll(ctx context.Context, prefix string) iter.Seq2[kv.LockRecord, error] {
	return kvstore.PeekAll(ctx, c.core, prefix)
}
