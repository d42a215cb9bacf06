package client

import (
	"context"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/keys"
)

// Claim is an entry in the queue of a lock or semaphore.
type Claim = keys.Claim

// Request says which lock to take, and how.
type Request struct {
	Name   string
	Try    bool              // do not wait: return ErrLocked if the lock is taken
	Labels map[string]string // shown to people who look at the lock
	Value  []byte            // carried by the claim for others to read; cannot be changed later
}

// Lock is the handle of an exclusive lock. Once it has ended, it stays ended: locking
// again returns a new Lock with a new token. It is safe for concurrent use.
type Lock struct {
	*handle
	kv *kv.KV
}

// Lock waits for the lock until ctx ends, also while the cluster is unavailable. If an outage outlasts
// the default session, Lock queues again in a new one. A call that fails leaves no claim behind; to
// name the holder and delete the claim, it may return up to 500 ms after ctx has ended.
//
// If ctx times out, the error matches context.DeadlineExceeded, and either ErrLocked or ErrUnavailable.
// It is ErrLocked (a *LockedError, which names the holder if the cluster answers within 250 ms) if the call
// has waited behind another claim, unless the cluster is known to be down. Other errors are ErrLost if the
// claim was broken or its lease was revoked during the wait, ErrReentrant, ErrInvalidName and ErrClosed.
//
// In two cases, waiting would not help. Behind a key that another tool has put without a lease, Lock
// returns ErrLocked at once. If the TLS handshake fails, it returns ErrUnavailable after the request timeout.
func (l locker) Lock(ctx context.Context, name string) (*Lock, error) {
	return l.Acquire(ctx, Request{Name: name})
}

// TryLock takes the lock if it is free. Otherwise it returns ErrLocked (a *LockedError that names
// the holder), or ErrUnavailable after the request timeout. Its other errors are those of Lock.
func (l locker) TryLock(ctx context.Context, name string) (*Lock, error) {
	return l.Acquire(ctx, Request{Name: name, Try: true})
}

// Acquire is Lock or TryLock with labels or a value.
func (l locker) Acquire(ctx context.Context, req Request) (*Lock, error) {
	h, err := l.lock(ctx, request{names: []string{req.Name}, mode: keys.Exclusive, try: req.Try, labels: req.Labels, value: req.Value})
	if err != nil {
		return nil, err
	}
	return &Lock{handle: h, kv: h.records(h.ticket.entries[0])}, nil
}

// Name returns the lock's name.
func (l *Lock) Name() string { return l.ticket.entries[0].Lock }

// Token returns the lock's fencing token.
func (l *Lock) Token() fencing.Token { return l.ticket.token() }

// Sequencer returns the lock's name and token. Pass it to every service that works on the
// lock's behalf, so that the service can refuse this holder once it has been overtaken.
func (l *Lock) Sequencer() fencing.Sequencer { return l.kv.Sequencer() }

// KV returns the records behind this lock's fence. Every call returns the same handle.
// Once the lock has ended, the handle's methods return the same error as Err. If the lock
// ends right after that check, the store refuses the operation.
func (l *Lock) KV() *kv.KV { return l.kv }
