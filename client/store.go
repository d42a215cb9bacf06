package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// KV returns the records behind this lock's fence. Once the lock has ended, their methods return the same
// error as Err. If it ends right after that check, the store refuses the operation.
//
// A shared holder can only read. A permit has no records, and the holder of several locks must name one
// with [Lock.KVOf]. In these cases, the methods return an error that says so.
func (l *Lock) KV() *kv.KV {
	if len(l.stores) > 1 {
		return l.refusedKV(l.Name(), fmt.Errorf("%w: %v are held: choose one with KVOf", ErrInvalidName, l.ticket.request))
	}
	return (*kv.KV)(l.stores[0])
}

// KVOf is [Lock.KV] for one of several locks that are held together. For any other name, the methods
// of the result return ErrInvalidName.
func (l *Lock) KVOf(name string) *kv.KV {
	i := slices.Index(l.ticket.request.names, name)
	if i < 0 {
		return l.refusedKV(name, fmt.Errorf("%w: lock %q is not held, only %v", ErrInvalidName, name, l.ticket.request))
	}
	return (*kv.KV)(l.stores[i])
}

func (l *Lock) refusedKV(name string, err error) *kv.KV {
	return (*kv.KV)(kvstore.NewRefused(l.session.client.core.Store, name, err))
}

// newStore returns the records behind one of the lock's claims.
func (l *Lock) newStore(e queue.Entry) *kvstore.KV {
	s := l.session
	switch e.Mode {
	case keys.Permit:
		return kvstore.NewRefused(s.client.core.Store, e.Lock, errPermitHasNoRecords)
	case keys.Shared:
		return kvstore.NewShared(s.client.core.Store, l.grant(e))
	}
	commit := committer(func(ctx context.Context, req kvstore.Request) (kvstore.Response, error) {
		ctx, cancel := s.conn.WithTimeout(ctx)
		defer cancel()
		return s.commit(ctx, req, nil)
	})
	return kvstore.NewOwned(s.client.core.Store, l.grant(e), commit)
}

var errPermitHasNoRecords = fmt.Errorf("%w: a permit has no token, and so no records: take a lock", ErrMissing)

// grant describes one of the claims to the store.
func (l *Lock) grant(e queue.Entry) kvstore.Grant {
	return kvstore.Grant{Sequencer: sequencerOf(e), Claim: e.Key, Held: l.Err}
}

// KV returns the records behind a lock, for a service that was handed the holder's
// sequencer. It sends no request.
func (c *Client) KV(seq fencing.Sequencer) (*kv.KV, error) {
	if err := c.core.ErrIfClosed(); err != nil {
		return nil, err
	}
	store, err := kvstore.NewDelegated(c.core.Store, seq)
	return (*kv.KV)(store), err
}

// Check returns nil if seq belongs to the current holder; otherwise a
// *fencing.StaleError, ErrNotHeld or ErrNotIssued. The answer may be out of date when it
// arrives, so use Check only to refuse work early. To protect data, use a fence.
func (c *Client) Check(ctx context.Context, seq fencing.Sequencer) error {
	return kvstore.Check(ctx, c.core.Store, seq)
}

// Peek reads a record without taking its lock. Use it for display only: the record may
// change at any time, so a write must not depend on it. See [Client.Update].
func (c *Client) Peek(ctx context.Context, lock, key string) (kv.Record, error) {
	record, err := kvstore.Peek(ctx, c.core.Store, lock, key)
	return kv.Record(record), err
}

// PeekList is like [Client.Peek], for the records whose keys begin with prefix.
func (c *Client) PeekList(ctx context.Context, lock, prefix string) ([]kv.Record, error) {
	stored, err := kvstore.PeekList(ctx, c.core.Store, lock, prefix)
	if err != nil {
		return nil, err
	}
	records := make([]kv.Record, len(stored))
	for i, record := range stored {
		records[i] = kv.Record(record)
	}
	return records, nil
}
