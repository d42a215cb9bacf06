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

import "github.com/fencelock/fencelock/internal/engine/kvstore"

// These limits keep an update within the 128 operations that etcd allows in a transaction by default.
const (
	// MaxChanges is how many records one update can change, behind all its locks together: 100.
	MaxChanges = kvstore.MaxChanges

	// MaxUpdateLocks is how many locks one update can have: 25.
	MaxUpdateLocks = kvstore.MaxUpdateLocks
)

// ErrConflict means that somebody else with the same token kept writing behind the fence while a write
// was being prepared. Nothing was written.
var ErrConflict = kvstore.ErrConflict

// Record is one key behind a fence. It has these fields:
//
//	Key      string
//	Value    []byte
//	Revision int64 // of its last change; 0 if there is no such key
//	Found    bool
type Record = kvstore.Record

// KV reads and writes the records behind one lock, with one token. It is safe for concurrent use. It has these methods:
//
//	Get(ctx context.Context, key string) (Record, error)
//
// Get reads one record. It is not an error if there is none: see Record.Found.
//
//	List(ctx context.Context, prefix string) ([]Record, error)
//	Scan(ctx context.Context, prefix, after string) iter.Seq2[Record, error]
//
// List reads the records whose keys begin with prefix, sorted by key, in one request. For many or large records, use Scan,
// which reads them page by page, with the request timeout for each. If after is not empty, it yields only those with a
// greater key. If it fails, it yields an error and stops.
//
//	Put(ctx context.Context, key string, value []byte) (revision int64, err error)
//	Delete(ctx context.Context, key string) (deleted bool, err error)
//
// Put writes one record, and returns the revision of the write. Delete removes one, and reports whether there was one.
// A full store refuses both. Use "fencelock store purge" to make room.
//
//	Update(ctx context.Context, fn func(tx *Tx) error) error
//
// Update calls fn, and applies all changes that it has made through tx together, or none. If fn returns an error,
// Update writes nothing and returns that error. The same happens if one of tx's methods has failed, even if fn
// ignores that. Within another update, it returns client.ErrNestedUpdate.
//
// If somebody else with the same token changes what fn has read, Update runs fn again, with back-off, and returns
// [ErrConflict] after about ten seconds. So it must be safe to run fn more than once. Writes to other records do not
// disturb it, unless fn has read more than about 90 records, or the KV was made from a sequencer.
//
//	Advance(ctx context.Context) error
//	Sequencer() fencing.Sequencer
//
// Advance passes the fence without reading anything, and returns nil if the token is the holder's. Sequencer returns
// the name of the lock, and the token with which the records are read and written.
type KV = kvstore.KV

// Tx reads and changes the records of one lock, within an update. Its reads all see one state, and
// its own changes. An update can change up to [MaxChanges] records. If a read or a change fails, nothing
// is written. A Tx is safe for concurrent use until the update's function returns. It has these methods:
//
//	Get(key string) ([]byte, error)
//	List(prefix string) ([]Record, error)
//
// Get returns a record's value, or nil if there is no such record. List returns the records whose keys
// begin with prefix, sorted by key.
//
//	Put(key string, value []byte) error
//	Delete(key string) error
//
// Put sets a record's value, and Delete removes a record. The changes are applied after the update's function has returned.
type Tx = kvstore.Tx

// Txs has a [Tx] for each lock of an update. Their reads all see one state, and their changes are
// applied together. It has one method:
//
//	Of(lock string) *Tx
//
// Of returns the Tx of one of the update's locks. With any other name, the whole update fails with
// fencing.ErrInvalidName, and so do the methods of the result.
type Txs = kvstore.Txs
