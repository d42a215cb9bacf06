package kv

import "github.com/fencelock/fencelock/internal/engine/kvstore"

// These limits keep an update within the 128 operations that etcd allows in a transaction by default.
const (
	// MaxChanges is how many records one update can change, behind all its locks together.
	MaxChanges = kvstore.MaxChanges

	// MaxUpdateLocks is how many locks one update can have.
	MaxUpdateLocks = kvstore.MaxUpdateLocks
)

// Tx reads and changes the records of one lock, within an update. Its reads all see one state, and
// its own changes. An update can change up to [MaxChanges] records. If a read or a change fails, nothing
// is written. A Tx is safe for concurrent use until the update's function returns.
type Tx kvstore.Tx

func (tx *Tx) store() *kvstore.Tx { return (*kvstore.Tx)(tx) }

// Get returns a record's value, or nil if there is no such record.
func (tx *Tx) Get(key string) ([]byte, error) { return tx.store().Get(key) }

// List returns the records whose keys begin with prefix, sorted by key.
func (tx *Tx) List(prefix string) ([]Record, error) { return records(tx.store().List(prefix)) }

// Put sets a record's value. The change is applied after the update's function has returned.
func (tx *Tx) Put(key string, value []byte) error { return tx.store().Put(key, value) }

// Delete removes a record. The change is applied after the update's function has returned.
func (tx *Tx) Delete(key string) error { return tx.store().Delete(key) }

// Txs has a [Tx] for each lock of an update. Their reads all see one state, and their changes are
// applied together.
type Txs kvstore.Txs

// Of returns the Tx of one of the update's locks. With any other name, the whole update fails with
// fencing.ErrInvalidName, and so do the methods of the result.
func (txs *Txs) Of(lock string) *Tx { return (*Tx)((*kvstore.Txs)(txs).Of(lock)) }
