package kv

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// DefaultTimeout is the default of Config.Timeout. A healthy cluster answers within
// milliseconds, and one that elects a leader within about two election timeouts, which
// are one second each by default.
const DefaultTimeout = 5 * time.Second

// Config configures a handle. The zero Config is ready to use.
type Config struct {
	// Namespace is the prefix of all keys; empty means keys.DefaultNamespace.
	Namespace string

	// Timeout limits each operation, in addition to its context; 0 means DefaultTimeout.
	Timeout time.Duration

	// Members knows which member answers. If it is nil, the handle finds out by itself.
	Members *outcome.Members

	// Closed returns why the handle can no longer be used because its owner was closed,
	// or nil while it can be used. If Closed is nil, it always can.
	Closed func() error

	// Refused, if not nil, is called for every operation that is refused, for metrics.
	Refused func(ctx context.Context, seq fencing.Sequencer, err error)
}

// Grant describes a lock that a client holds.
type Grant struct {
	Sequencer fencing.Sequencer
	Claim     string           // the claim's key
	Held      func() error     // returns nil while the lock is held, by the local clock
	Journal   *journal.Journal // commits the session's writes; nil for a shared lock
}

// KV reads and writes the records of one guard as the holder of one token. It is safe for
// concurrent use.
//
// Besides the errors that each method documents, the methods return *fencing.StaleError
// if there is a newer holder, fencing.ErrNotHeld if the claim is gone,
// fencing.ErrNotIssued if the token was never issued, fencing.ErrUnavailable if no answer
// came and nothing was changed and, for writes only, fencing.ErrUncertain. Once the
// client has lost the lock, they return the same error as Lock.Err, without a request.
type KV struct {
	etcd    *clientv3.Client
	seq     fencing.Sequencer
	space   keys.Space
	records records
	config  Config
	held    func() error     // nil for a bare sequencer
	journal *journal.Journal // nil for a bare sequencer, and for a reader

	mu    sync.Mutex
	claim string // the claim's key; empty until a bare handle has found it
	first bool   // an operation has succeeded: no live claim is ahead, nor ever will be
	bare  bare
	turns turns
}

// New returns a handle for a bare sequencer, one that the lock's holder has handed over.
// It sends no request; the first operation finds the claim.
func New(etcd *clientv3.Client, seq fencing.Sequencer, cfg Config) (*KV, error) {
	space, err := check(seq, cfg)
	if err != nil {
		return nil, err
	}
	place := records{prefix: space.Records(seq.Lock)}
	handle := &KV{etcd: etcd, seq: seq, space: space, records: place, config: cfg.withDefaults()}
	handle.bare.turn = make(chan struct{}, 1)
	return handle, nil
}

// Live returns a handle for a lock that this process holds. It sends no request.
func Live(etcd *clientv3.Client, grant Grant, cfg Config) (*KV, error) {
	handle, err := New(etcd, grant.Sequencer, cfg)
	if err != nil {
		return nil, err
	}
	handle.claim, handle.held, handle.journal = grant.Claim, grant.Held, grant.Journal
	handle.first = grant.Journal == nil // shared holders may be behind others
	return handle, nil
}

// Reader reads the records of one guard as a shared holder, which must not write. Its
// methods behave like those of [KV].
type Reader struct{ kv *KV }

// Shared returns a handle for a shared lock that this process holds.
func Shared(etcd *clientv3.Client, grant Grant, cfg Config) (*Reader, error) {
	handle, err := Live(etcd, grant, cfg)
	if err != nil {
		return nil, err
	}
	return &Reader{kv: handle}, nil
}

// Get reads one record; see [KV.Get].
func (r *Reader) Get(ctx context.Context, key string) (Record, error) { return r.kv.Get(ctx, key) }

// List reads the records whose keys begin with prefix; see [KV.List].
func (r *Reader) List(ctx context.Context, prefix string) ([]Record, error) {
	return r.kv.List(ctx, prefix)
}

// Advance checks that the lock is held; see [KV.Advance].
func (r *Reader) Advance(ctx context.Context) error { return r.kv.Advance(ctx) }

func check(seq fencing.Sequencer, cfg Config) (keys.Space, error) {
	if cfg.Timeout < 0 {
		return keys.Space{}, fmt.Errorf("timeout %v: want more than zero, or zero for %v", cfg.Timeout, DefaultTimeout)
	}
	if seq == (fencing.Sequencer{}) {
		return keys.Space{}, fmt.Errorf("sequencer: %w", fencing.ErrMissing)
	}
	if err := keys.CheckName(seq.Lock); err != nil {
		return keys.Space{}, err
	}
	if !seq.Token.Valid() {
		return keys.Space{}, fmt.Errorf("token %v of %q: %w: tokens are greater than zero", seq.Token, seq.Lock, fencing.ErrMalformed)
	}
	return keys.NewSpace(cfg.Namespace)
}

func (c Config) withDefaults() Config {
	if c.Timeout == 0 {
		c.Timeout = DefaultTimeout
	}
	if c.Members == nil {
		c.Members = &outcome.Members{}
	}
	if c.Closed == nil {
		c.Closed = func() error { return nil }
	}
	if c.Refused == nil {
		c.Refused = func(context.Context, fencing.Sequencer, error) {}
	}
	return c
}

// Sequencer returns the handle's sequencer.
func (kv *KV) Sequencer() fencing.Sequencer { return kv.seq }

// Get reads one record. It is not an error if the key does not exist: see Record.Found.
func (kv *KV) Get(ctx context.Context, key string) (Record, error) {
	if err := keys.CheckKey(key); err != nil {
		return Record{}, err
	}
	answer, err := kv.run(ctx, request{doing: name("get", key), ops: []clientv3.Op{kv.records.get(key)}})
	if err != nil {
		return Record{}, err
	}
	return kv.records.one(key, answer.found[0].GetResponseRange().Kvs), nil
}

// List reads the records whose keys begin with prefix, sorted by key, all at one
// revision.
func (kv *KV) List(ctx context.Context, prefix string) ([]Record, error) {
	if err := keys.CheckKeyPrefix(prefix); err != nil {
		return nil, err
	}
	answer, err := kv.run(ctx, request{doing: name("list", prefix), ops: []clientv3.Op{kv.records.list(prefix)}})
	if err != nil {
		return nil, err
	}
	return kv.records.all(answer.found[0].GetResponseRange().Kvs), nil
}

// Put writes one record and returns the revision of the write.
func (kv *KV) Put(ctx context.Context, key string, value []byte) (revision int64, err error) {
	if err := keys.CheckKey(key); err != nil {
		return 0, err
	}
	answer, err := kv.run(ctx, request{doing: name("put", key), write: true, ops: []clientv3.Op{kv.records.put(key, value)}})
	return answer.revision, err
}

// Delete removes one record and reports whether it existed. The fence is kept while
// the lock has a claim or a record.
//
// Delete also works in a full store, unless an earlier write of a bare handle can still be
// applied. There, an uncertain Delete may take effect after a later read, but it never
// removes a newer value.
func (kv *KV) Delete(ctx context.Context, key string) (deleted bool, err error) {
	kv.mu.Lock()
	ifRevision := kv.bare.ifRevision
	kv.mu.Unlock()
	done, err := kv.Txn(ctx, Txn{Then: []Op{Get(key), Delete(key)}})
	if errors.Is(err, rpctypes.ErrNoSpace) {
		if errors.Is(err, fencing.ErrUncertain) { // about this transaction, not about an earlier write
			kv.learn(kv.FenceRevision(), "") // if a copy of it is applied later, it cannot delete another value
		}
		return kv.deleteFromFull(ctx, key, ifRevision)
	}
	return err == nil && done.Records[0][0].Found, err
}

// deleteFromFull deletes a record if the store is full and therefore refuses all puts,
// even that of the fence. The request compares what it deletes, so it is applied at most
// once. If ifRevision is not nil, the fence must have this mod revision.
func (kv *KV) deleteFromFull(ctx context.Context, key string, ifRevision *int64) (deleted bool, err error) {
	fence := kv.space.Fence(kv.seq.Lock)
	for {
		record, err := kv.Get(ctx, key)
		if errors.Is(err, fencing.ErrUnavailable) || err != nil && ctx.Err() != nil { // an earlier attempt may have been applied
			err = outcome.WriteError(ctx, name("delete", key), errors.New("the store is full"), kv.etcd.Endpoints())
		}
		if err != nil || !record.Found {
			return deleted, err
		}
		ifs := append(kv.alive(), clientv3.Compare(clientv3.ModRevision(kv.records.prefix+key), "=", record.Revision))
		if ifRevision != nil {
			ifs = append(ifs, clientv3.Compare(clientv3.ModRevision(fence), "=", *ifRevision))
		}
		resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return kv.etcd.Txn(ctx).If(ifs...).Then(kv.records.delete(key)).Else(clientv3.OpGet(fence)).Commit()
		})
		switch {
		case err != nil:
			return false, outcome.WriteError(ctx, name("delete", key), err, kv.etcd.Endpoints())
		case ifRevision != nil && !resp.Succeeded && kvOf(resp.Responses[0]).GetModRevision() != *ifRevision:
			return false, fmt.Errorf("%s: %w", name("delete", key), ErrMoved)
		}
		deleted = true // or another write came first; the next round finds out
	}
}

// Advance checks, with a quorum, that the token is the holder's. Once it has returned, no
// older holder can read or write behind this guard. Every other operation does the same.
func (kv *KV) Advance(ctx context.Context) error {
	_, err := kv.run(ctx, request{doing: "advance"})
	return err
}

// name describes an operation on one key, for error messages.
func name(op, key string) string { return fmt.Sprintf("%s %q", op, key) }
