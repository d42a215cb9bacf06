package client

import (
	"context"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/keys"
)

// SharedLock is the handle of a lock that several shared holders can have at the same
// time, but no exclusive one. It is for reading. It has no sequencer, because shared
// holders do not exclude each other and must not fence each other.
type SharedLock struct {
	*handle
	kv *kv.Reader
}

// LockShared waits until no exclusive claim is ahead of this one, or ctx ends. Exclusive
// claims that come later wait for it, and shared claims behind those wait for them. The
// errors are those of [Client.Lock].
func (l locker) LockShared(ctx context.Context, name string) (*SharedLock, error) {
	return l.lockShared(ctx, name, false)
}

// TryLockShared takes the lock if there is no exclusive claim in its queue. The errors
// are those of [Client.TryLock].
func (l locker) TryLockShared(ctx context.Context, name string) (*SharedLock, error) {
	return l.lockShared(ctx, name, true)
}

func (l locker) lockShared(ctx context.Context, name string, try bool) (*SharedLock, error) {
	h, err := l.lock(ctx, request{names: []string{name}, mode: keys.Shared, try: try})
	if err != nil {
		return nil, err
	}
	return &SharedLock{handle: h, kv: kv.NewReader(l.client.core.Store, h.grant(h.ticket.entries[0]))}, nil
}

// Name returns the lock's name.
func (l *SharedLock) Name() string { return l.ticket.entries[0].Lock }

// Token returns a number that shows the order in which claims were put. It is not a
// fencing token.
func (l *SharedLock) Token() fencing.Token { return l.ticket.token() }

// KV returns the records behind this lock's fence, for reading. Once the lock has ended,
// reads are refused.
func (l *SharedLock) KV() *kv.Reader { return l.kv }
