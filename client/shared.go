package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// SharedLock is the handle of a lock that several shared holders can have at the same
// time, but no exclusive one. It is for reading. It has no sequencer, because shared
// holders do not exclude each other and must not fence each other.
type SharedLock struct {
	*handle
	once sync.Once // sets kv
	kv   *kv.Reader
}

// LockShared waits until no exclusive claim is ahead of this one, or ctx ends. Exclusive
// claims that come later wait for it, and shared claims behind those wait for them. The
// errors are those of [Client.Lock].
func (c *Client) LockShared(ctx context.Context, name string) (*SharedLock, error) {
	return acquireShared(ctx, c.acquire, name, false)
}

// TryLockShared takes the lock if there is no exclusive claim in its queue. The errors
// are those of [Client.TryLock].
func (c *Client) TryLockShared(ctx context.Context, name string) (*SharedLock, error) {
	return acquireShared(ctx, c.acquire, name, true)
}

// LockShared is like [Client.LockShared], but uses this session.
func (s *Session) LockShared(ctx context.Context, name string) (*SharedLock, error) {
	return acquireShared(ctx, s.acquire, name, false)
}

// TryLockShared is like [Client.TryLockShared], but uses this session.
func (s *Session) TryLockShared(ctx context.Context, name string) (*SharedLock, error) {
	return acquireShared(ctx, s.acquire, name, true)
}

func acquireShared(ctx context.Context, acquire acquireFunc, name string, try bool) (*SharedLock, error) {
	held, err := acquire(ctx, goal{names: []string{name}, kind: claims.Shared, try: try})
	if err != nil {
		return nil, err
	}
	return &SharedLock{handle: held}, nil
}

// Name returns the lock's name.
func (l *SharedLock) Name() string { return l.claims[0].Lock }

// Token returns a number that shows the order in which claims were put. It is not a
// fencing token.
func (l *SharedLock) Token() fencing.Token { return l.claims[0].token }

// KV returns the records behind this lock's fence, for reading. Once the lock has ended,
// reads are refused.
func (l *SharedLock) KV() *kv.Reader {
	l.once.Do(func() { l.kv = l.reader() })
	return l.kv
}

// Unlock releases the lock, as [Lock.Unlock] does.
func (l *SharedLock) Unlock(context.Context) error {
	return l.unlock(fmt.Sprintf("unlock shared %q", l.Name()))
}

func (h *handle) reader() *kv.Reader {
	records, err := kv.Shared(h.session.etcd, h.grant(0), h.session.client.kvConfig())
	if err != nil {
		panic("fencelock: handle of a granted lock: " + err.Error()) // its name and token come from the grant
	}
	return records
}
