package client

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// Lock is an exclusive lock that is held. Once it has ended, it stays ended: locking again returns a new
// Lock with a new token. It is safe for concurrent use.
type Lock struct {
	*holder
	store *kv.KV
}

// Name returns the name of the lock.
func (l *Lock) Name() string { return l.ticket.entries[0].Lock }

// Token returns the fencing token.
func (l *Lock) Token() fencing.Token { return l.ticket.token() }

// Sequencer returns the lock's name and token. Pass it to every service that works on the lock's behalf, so that
// the service can refuse this holder once it has been overtaken.
func (l *Lock) Sequencer() fencing.Sequencer { return sequencerOf(l.ticket.entries[0]) }

// KV returns the records behind this lock's fence. Once the lock has ended, their methods return the same
// error as Err. If it ends right after that check, the store refuses the operation.
func (l *Lock) KV() *kv.KV { return l.store }

// SharedLock is a lock that is held together with other readers. They do not exclude each other, so it has
// no fencing token, and cannot change records. In all other respects, it is like a [Lock].
type SharedLock struct {
	*holder
	store *kv.KV
}

// Reader has those methods of [kv.KV] that only read.
type Reader interface {
	Get(ctx context.Context, key string) (kv.Record, error)
	List(ctx context.Context, prefix string) ([]kv.Record, error)
	Scan(ctx context.Context, prefix, after string) iter.Seq2[kv.Record, error]
}

// Name returns the name of the lock.
func (l *SharedLock) Name() string { return l.ticket.entries[0].Lock }

// KV is like [Lock.KV], for reading.
func (l *SharedLock) KV() Reader { return l.store }

// LockSet is several exclusive locks that are held together. They have one token, and if one of them is lost,
// all are. In all other respects, it is like a [Lock].
type LockSet struct {
	*holder
	stores map[string]*kv.KV
}

// Names returns the names of the locks, sorted.
func (l *LockSet) Names() []string { return slices.Clone(l.ticket.request.names) }

// Token returns the fencing token of all the locks.
func (l *LockSet) Token() fencing.Token { return l.ticket.token() }

// SequencerOf is [Lock.Sequencer] for one of the locks. For any other name, it returns the zero
// Sequencer, which every fence refuses.
func (l *LockSet) SequencerOf(name string) fencing.Sequencer {
	if l.stores[name] == nil {
		return fencing.Sequencer{}
	}
	return fencing.Sequencer{Lock: name, Token: l.Token()}
}

// KVOf is [Lock.KV] for one of the locks. For any other name, the methods of the result return ErrInvalidName.
func (l *LockSet) KVOf(name string) *kv.KV {
	if store := l.stores[name]; store != nil {
		return store
	}
	err := fmt.Errorf("%w: lock %q is not held, only %v", ErrInvalidName, name, l.ticket.request)
	return kvstore.NewRefused(l.session.client.core, name, err)
}
