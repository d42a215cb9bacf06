package kvstore

import (
	"context"
	"errors"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
)

// ErrConflict means that somebody else with the same token has written behind the fence since the
// revision on which a write depended. Nothing was written.
var ErrConflict = errors.New("another write came first")

// KV reads and writes the records behind one lock, with one token. It is safe for concurrent use.
//
// The fence refuses an operation with a [*fencing.StaleError], [fencing.ErrNotHeld] or
// [fencing.ErrNotIssued]. After those, and after [fencing.ErrUnavailable], nothing was written. After
// [fencing.ErrUncertain], a write may have been applied; the handle's next read shows whether it was.
type KV struct {
	core     *core.Core
	seq      fencing.Sequencer
	records  records
	shared   bool
	held     func() error // returns nil while the lock is held, as far as the client knows
	session  *Session     // set for an owned handle
	release  func()       // see Grant
	refused  func()       // see Grant
	delegate *delegate    // set for a delegated handle

	mu    sync.Mutex
	claim string // the claim's key; empty until a delegated handle has found it
	first bool   // no claim is or ever will be ahead; always true for a shared claim, where that does not matter
	alive int64  // the latest revision at which the claim is known to have held
	fence int64  // the fence's mod revision at that time
}

// Grant describes a lock that a client holds.
type Grant struct {
	Sequencer fencing.Sequencer
	Claim     string       // the claim's key
	Held      func() error // returns nil while the lock is held, by the local clock

	// These are set only if the lock was acquired by an update, for its own use.
	Release func() // releases the lock with the commit; see [Session.Commit]
	Refused func() // called on a refusal, instead of the client's observer
}

// NewOwned returns the handle of an exclusive lock's holder.
func NewOwned(c *core.Core, grant Grant, session *Session) *KV {
	return &KV{
		core:    c,
		release: grant.Release,
		refused: grant.Refused,
		seq:     grant.Sequencer,
		records: records{prefix: c.Space.Records(grant.Sequencer.Lock)},
		held:    grant.Held,
		session: session,
		claim:   grant.Claim,
	}
}

// NewDelegated returns the handle of a service that was handed a sequencer. It sends no request.
func NewDelegated(c *core.Core, seq fencing.Sequencer) (*KV, error) {
	if seq == (fencing.Sequencer{}) {
		return nil, fmt.Errorf("sequencer: %w", fencing.ErrMissing)
	}
	if err := fencing.CheckName(seq.Lock); err != nil {
		return nil, err
	}
	if !seq.Token.Valid() {
		return nil, fmt.Errorf("token %v of %q: %w: tokens are greater than zero", seq.Token, seq.Lock, fencing.ErrMalformed)
	}
	kv := NewOwned(c, Grant{Sequencer: seq, Held: func() error { return nil }}, nil)
	kv.delegate = &delegate{kv: kv, writing: make(chan struct{}, 1)}
	return kv, nil
}

// Sequencer returns the lock's name and the handle's token.
func (kv *KV) Sequencer() fencing.Sequencer { return kv.seq }

// FenceRevision returns the fence's mod revision after the handle's last operation, or 0 if there
// was no fence. It changes with every write behind the lock; see [PutIf].
func FenceRevision(kv *KV) int64 {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	return kv.fence
}

// Advance passes the fence without reading anything. It returns nil if the token is the holder's.
func (kv *KV) Advance(ctx context.Context) error {
	_, err := kv.read(ctx, "advance")
	return err
}

// Get reads one record. A missing record is not an error; see [Record.Found].
func (kv *KV) Get(ctx context.Context, key string) (Record, error) {
	if err := fencing.CheckKey(key); err != nil {
		return Record{}, err
	}
	resp, err := kv.read(ctx, describe("get", key), kv.records.get(key))
	if err != nil {
		return Record{}, err
	}
	return kv.records.one(key, resp.found(0)), nil
}

// List reads the records whose keys begin with prefix, sorted by key, in one request. For many or
// large records, use [KV.Scan].
func (kv *KV) List(ctx context.Context, prefix string) ([]Record, error) {
	if err := CheckKeyPrefix(prefix); err != nil {
		return nil, err
	}
	resp, err := kv.read(ctx, describe("list", prefix), kv.records.list(prefix))
	if err != nil {
		return nil, err
	}
	return kv.records.all(resp.found(0)), nil
}

// Put writes one record, and returns the revision of the write. To write several at once, use
// [KV.Update].
func (kv *KV) Put(ctx context.Context, key string, value []byte) (revision int64, err error) {
	return PutIf(ctx, kv, AnyRevision, key, value)
}

// AnyRevision makes [PutIf] and [DeleteIf] unconditional.
const AnyRevision = -1

// PutIf is like [KV.Put], but returns [ErrConflict] unless the fence is still at fenceRevision, a value that
// [FenceRevision] returned for any handle. Of all requests with the same revision, at most one is applied,
// whichever handles, processes or proxies they pass through.
func PutIf(ctx context.Context, kv *KV, fenceRevision int64, key string, value []byte) (revision int64, err error) {
	if err := fencing.CheckKey(key); err != nil {
		return 0, err
	}
	resp, err := kv.write(ctx, write{op: describe("put", key), ifFence: fenceRevision, ops: []clientv3.Op{kv.records.put(key, value)}})
	return resp.Revision, err
}

// Delete removes one record, and reports whether there was one.
//
// A full store refuses it, like any other write. Use "fencelock store purge" to make room.
func (kv *KV) Delete(ctx context.Context, key string) (deleted bool, err error) {
	return DeleteIf(ctx, kv, AnyRevision, key)
}

// DeleteIf is like [KV.Delete], with the condition of [PutIf].
func DeleteIf(ctx context.Context, kv *KV, fenceRevision int64, key string) (deleted bool, err error) {
	if err := fencing.CheckKey(key); err != nil {
		return false, err
	}
	w := write{op: describe("delete", key), ifFence: fenceRevision, ops: []clientv3.Op{kv.records.delete(key)}}
	resp, err := kv.write(ctx, w)
	switch {
	case err != nil:
		return false, err
	case resp.Results != nil:
		return resp.Results[0].GetResponseDeleteRange().Deleted > 0, nil
	}
	before := clientv3.OpGet(kv.records.prefix+key, clientv3.WithRev(resp.Revision-1), clientv3.WithKeysOnly())
	resp, err = sendRead(ctx, kv.core, kv.request(w.op, before))
	if err != nil {
		return false, fmt.Errorf("%w: it was applied, but what it found was lost: %w", fencing.ErrUncertain, err)
	}
	return resp.first(0) != nil, nil
}

func describe(verb, key string) string { return fmt.Sprintf("%s %q", verb, key) }

// NewShared returns the handle of a shared lock's holder, which can only read.
func NewShared(c *core.Core, grant Grant) *KV {
	kv := NewOwned(c, grant, nil)
	kv.shared, kv.first = true, true
	return kv
}

// NewRefused returns a handle whose operations all fail with err.
func NewRefused(c *core.Core, lock string, err error) *KV {
	return NewOwned(c, Grant{Sequencer: fencing.Sequencer{Lock: lock}, Held: func() error { return err }}, nil)
}
