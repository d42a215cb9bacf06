package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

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
	once sync.Once // sets kv
	kv   *kv.KV
}

// Lock waits for the lock until ctx ends. If ctx times out, the error is both ErrLocked
// (a *LockedError that names the holder) and context.DeadlineExceeded. A cancelled call
// leaves no claim behind. Other errors are ErrUnavailable, ErrLost if the session ended
// during the wait, ErrReentrant, ErrInvalidName and ErrClosed.
func (c *Client) Lock(ctx context.Context, name string) (*Lock, error) {
	return c.Acquire(ctx, Request{Name: name})
}

// TryLock takes the lock if it is free. Otherwise it returns ErrLocked (a *LockedError
// that names the holder). Its other errors are those of Lock.
func (c *Client) TryLock(ctx context.Context, name string) (*Lock, error) {
	return c.Acquire(ctx, Request{Name: name, Try: true})
}

// Acquire takes the lock that req describes, through the client's default session.
func (c *Client) Acquire(ctx context.Context, req Request) (*Lock, error) {
	return acquireLock(ctx, c.acquire, req)
}

// Lock is like [Client.Lock], but uses this session.
func (s *Session) Lock(ctx context.Context, name string) (*Lock, error) {
	return s.Acquire(ctx, Request{Name: name})
}

// TryLock is like [Client.TryLock], but uses this session.
func (s *Session) TryLock(ctx context.Context, name string) (*Lock, error) {
	return s.Acquire(ctx, Request{Name: name, Try: true})
}

// Acquire is like [Client.Acquire], but uses this session.
func (s *Session) Acquire(ctx context.Context, req Request) (*Lock, error) {
	return acquireLock(ctx, s.acquire, req)
}

func acquireLock(ctx context.Context, acquire acquireFunc, req Request) (*Lock, error) {
	held, err := acquire(ctx, goal{names: []string{req.Name}, try: req.Try, labels: req.Labels, value: req.Value})
	if err != nil {
		return nil, err
	}
	return &Lock{handle: held}, nil
}

// Name returns the lock's name.
func (l *Lock) Name() string { return l.claims[0].Lock }

// Token returns the lock's fencing token.
func (l *Lock) Token() fencing.Token { return l.claims[0].token }

// Sequencer returns the lock's name and token. Pass it to every service that works on the
// lock's behalf, so that the service can refuse this holder once it has been overtaken.
func (l *Lock) Sequencer() fencing.Sequencer {
	return fencing.Sequencer{Lock: l.Name(), Token: l.Token()}
}

// KV returns the records behind this lock's fence. Every call returns the same handle.
// Once the lock has ended, the handle's methods return the same error as Err. If the lock
// ends right after that check, the store refuses the operation.
func (l *Lock) KV() *kv.KV {
	l.once.Do(func() { l.kv = l.live(0) })
	return l.kv
}

// Unlock releases the lock. It returns when the cluster has answered, or after the
// client's DialTimeout; the end of ctx does not stop it. If you need not know when the
// lock is free, Release is faster.
//
// Unlock returns ErrLost if the lock had already been lost, ErrNotHeld if it had already
// been released, and ErrUncertain if no answer came. In that case, the session keeps
// trying until the claim is gone.
func (l *Lock) Unlock(context.Context) error {
	return l.unlock(fmt.Sprintf("unlock %q", l.Name()))
}

// live returns the records behind the fence of the i-th claim.
func (h *handle) live(i int) *kv.KV {
	records, err := kv.Live(h.session.etcd, h.grant(i), h.session.client.kvConfig())
	if err != nil {
		panic("fencelock: handle of a granted lock: " + err.Error()) // its name and token come from the grant
	}
	return records
}
