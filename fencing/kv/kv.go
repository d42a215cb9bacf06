// Package kv is fencelock's own fenced store: small records in the cluster that only the holder of a
// lock can read and write. A program gets a [KV] from a lock that it holds, with Lock.KV of package
// client, or for a sequencer that it was handed, with Client.KV.
//
// Every operation checks, in the transaction that reads or writes, that the holder's claim still exists.
// So once a newer holder has acquired the lock, an older one can neither write nor read, however long
// it was paused. Each write is applied at most once, whatever is lost, late or repeated on the way.
//
// # Errors
//
// The fence refuses an operation with a [*fencing.StaleError], which names the newer token, or with
// [fencing.ErrNotHeld] or [fencing.ErrNotIssued]. After those, and after [fencing.ErrUnavailable], nothing
// was written. After [fencing.ErrUncertain], a write may have been applied; the handle's next read shows
// whether it was.
//
// # Limitations
//
// A service that was handed a sequencer gets [ErrConflict] after the request timeout if others keep writing
// with the same token, and always come first.
//
// Client.Peek and etcd's own client read without the fence. Permissions can keep users away from other
// locks, but do not protect a lock's records from its own users: a holder is not told if one of them
// changes its records with etcd's client.
package kv

import (
	"context"
	"iter"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// ErrConflict means that somebody else with the same token kept writing behind the fence while a write
// was being prepared. Nothing was written.
var ErrConflict = kvstore.ErrConflict

// Record is one key behind a fence.
type Record struct {
	Key      string
	Value    []byte
	Revision int64 // of its last change; 0 if there is no such key
	Found    bool
}

// KV reads and writes the records behind one lock, with one token. It is safe for concurrent use.
type KV kvstore.KV

func (kv *KV) store() *kvstore.KV { return (*kvstore.KV)(kv) }

// Sequencer returns the name of the lock, and the token with which the records are read and written.
func (kv *KV) Sequencer() fencing.Sequencer { return kv.store().Sequencer() }

// Advance passes the fence without reading anything. It returns nil if the token is the holder's.
func (kv *KV) Advance(ctx context.Context) error { return kv.store().Advance(ctx) }

// Get reads one record. It is not an error if there is none: see [Record.Found].
func (kv *KV) Get(ctx context.Context, key string) (Record, error) {
	record, err := kv.store().Get(ctx, key)
	return Record(record), err
}

// List reads the records whose keys begin with prefix, sorted by key, in one request. For many or
// large records, use [KV.Scan].
func (kv *KV) List(ctx context.Context, prefix string) ([]Record, error) {
	return records(kv.store().List(ctx, prefix))
}

// Scan yields the records that [KV.List] would return, but reads them page by page. If after
// is not empty, it yields only those with a greater key. If it fails, it yields an error and
// stops. The request timeout applies to each page.
func (kv *KV) Scan(ctx context.Context, prefix, after string) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for record, err := range kv.store().Scan(ctx, prefix, after) {
			if !yield(Record(record), err) {
				return
			}
		}
	}
}

// Put writes one record, and returns the revision of the write. To write several at once, use
// [KV.Update].
func (kv *KV) Put(ctx context.Context, key string, value []byte) (revision int64, err error) {
	return kv.store().Put(ctx, key, value)
}

// Delete removes one record, and reports whether there was one.
//
// A full store refuses it, like any other write. Use "fencelock store purge" to make room.
func (kv *KV) Delete(ctx context.Context, key string) (deleted bool, err error) {
	return kv.store().Delete(ctx, key)
}

// Update calls fn, and applies all changes that it has made through tx together, or none. If fn
// returns an error, Update writes nothing and returns that error. So it does if one of tx's methods has
// failed, even if fn ignores that. Within another update, it returns client.ErrNestedUpdate.
//
// If somebody else with the same token changes what fn has read, Update runs fn again, with back-off, and returns
// [ErrConflict] after about ten seconds. So it must be safe to run fn more than once. Writes to other records do not
// disturb it, unless fn has read more than about 90 records, or the KV was made from a sequencer.
func (kv *KV) Update(ctx context.Context, fn func(tx *Tx) error) error {
	return kv.store().Update(ctx, func(tx *kvstore.Tx) error { return fn((*Tx)(tx)) })
}

func records(stored []kvstore.Record, err error) ([]Record, error) {
	if err != nil {
		return nil, err
	}
	list := make([]Record, len(stored))
	for i, record := range stored {
		list[i] = Record(record)
	}
	return list, nil
}
