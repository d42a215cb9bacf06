package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

// MaxPool is the highest number of locks that LockAny can choose from.
const MaxPool = 4096

const (
	firstWaiterPoll = 100 * time.Millisecond // the longest pause of the first waiter, before jitter
	laterWaiterPoll = time.Second
)

// LockAny takes whichever of the locks is free, or waits until ctx ends for the first that is. [Lock.Name]
// says which one it is. It is an ordinary lock: its token is that of a claim in its own queue, and it
// excludes those who take it by name. If several are free, LockAny chooses at random. It skips the
// locks that ctx is bound to, so a holder can take a second one.
//
// Waiters with the same names are served in order, within about 0.1 s of a release. They line up for
// the lock "<lowest name>.pool-<hash>". Those who wait for a lock by its name come before them.
//
// There can be 1 to MaxPool names. One that is given twice is refused with ErrInvalidName. The other errors
// are those of [Client.Lock].
func (l locker) LockAny(ctx context.Context, names ...string) (*Lock, error) {
	p, err := l.newPool(ctx, names)
	if err != nil {
		return nil, err
	}
	lock, err := p.tryUnlessOthersWait(ctx)
	if p.mayWaitAfter(err) {
		lock, err = p.wait(ctx, err)
	}
	return lock, err
}

// TryLockAny is like [Client.LockAny], but returns ErrLocked if all the locks are taken. It does not
// yield to waiters. Its other errors are those of [Client.TryLock].
func (l locker) TryLockAny(ctx context.Context, names ...string) (*Lock, error) {
	p, err := l.newPool(ctx, names)
	if err != nil {
		return nil, err
	}
	return p.try(ctx, func(free []string) []string { return free })
}

// pool is one call of LockAny.
//
// A waiter has no claim on the pool's locks: with one in every queue, grants would cost as much as the pool
// is large, and a dead waiter would block all of it. It waits for one other lock instead, the line. Only the
// holder of the line takes what becomes free. If a lock stays free all the same, that one must be dead or
// paused, and any waiter takes it.
type pool struct {
	locker
	names []string // that the caller may get, in random order
	line  string
}

func (l locker) newPool(ctx context.Context, names []string) (*pool, error) {
	if len(names) == 0 || len(names) > MaxPool {
		return nil, fmt.Errorf("lock any of %d names: want 1 to %d", len(names), MaxPool)
	}
	sorted := slices.Sorted(slices.Values(names))
	p := &pool{locker: l, line: lineOf(sorted)}
	for i, name := range sorted {
		if i > 0 && name == sorted[i-1] {
			return nil, fmt.Errorf("%w: lock %q is in the pool twice", ErrInvalidName, name)
		}
		if tokenFrom(ctx, name) == 0 {
			p.names = append(p.names, name)
		}
	}
	if len(p.names) == 0 {
		p.names = sorted // the check refuses them
	}
	rand.Shuffle(len(p.names), func(i, j int) { p.names[i], p.names[j] = p.names[j], p.names[i] })
	return p, request{names: p.names, mode: keys.Exclusive}.check(ctx)
}

// lineOf names the line of a pool after its lowest name, so that its users have the right to lock it.
func lineOf(sorted []string) string {
	hash := sha256.Sum256([]byte(strings.Join(sorted, "#")))
	suffix := fmt.Sprintf(".pool-%x", hash[:4])
	return strings.ToValidUTF8(sorted[0][:min(len(sorted[0]), keys.MaxName-len(suffix))], "") + suffix
}

func (p *pool) tryUnlessOthersWait(ctx context.Context) (*Lock, error) {
	return p.try(ctx, func(free []string) []string {
		if !slices.Contains(free, p.line) {
			return nil
		}
		return free
	})
}

func (p *pool) mayWaitAfter(err error) bool {
	return errors.Is(err, ErrLocked) || errors.Is(err, ErrUnavailable) && !p.client.core.Conn.HandshakeFailed()
}

// wait joins the line, and tries the pool until it gets a lock. failure is the error of the last try.
func (p *pool) wait(ctx context.Context, failure error) (*Lock, error) {
	reached, leave := p.joinLine(ctx)
	defer leave()
	first := false
	var before []string
	choose := func(free []string) []string {
		if first {
			return free
		}
		idle := slices.DeleteFunc(slices.Clone(free), func(name string) bool { return !slices.Contains(before, name) })
		before = free
		return idle
	}
	backoff := wait.Backoff{Max: firstWaiterPoll}
	for {
		if first {
			backoff.Sleep(ctx)
		} else {
			select {
			case err := <-reached:
				if err != nil && ctx.Err() == nil {
					return nil, fmt.Errorf("wait for any of %v: %w", p, err)
				}
				first = true
			case <-time.After(laterWaiterPoll):
			}
		}
		lock, err := p.try(ctx, choose)
		switch {
		case err != nil && ctx.Err() != nil:
			return nil, withCause(failure, ctx.Err())
		case !p.mayWaitAfter(err):
			return lock, err
		}
		failure = err
	}
}

// joinLine takes the line in the background. reached gets the result. leave ends the wait, or releases the line.
func (p *pool) joinLine(ctx context.Context) (reached <-chan error, leave func()) {
	ctx, cancel := context.WithCancel(ctx)
	result, left := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(left)
		line, err := p.Lock(ctx, p.line)
		result <- err
		if err == nil {
			<-ctx.Done()
			line.Release()
		}
	}()
	return result, func() {
		cancel()
		<-left
	}
}

// try finds out which of the locks and the line are free, and tries those that choose returns.
func (p *pool) try(ctx context.Context, choose func(free []string) []string) (*Lock, error) {
	free, err := core.WhileOpen(ctx, p.client.core, func(ctx context.Context) ([]string, error) {
		return p.client.freeLocks(ctx, append(slices.Clip(p.names), p.line))
	})
	if err != nil {
		return nil, fmt.Errorf("any of %v: %w", p, err)
	}
	for _, name := range choose(free) {
		if name == p.line {
			continue
		}
		if lock, err := p.TryLock(ctx, name); !errors.Is(err, ErrLocked) {
			return lock, err
		}
	}
	return nil, &LockedError{what: "each of " + p.String()}
}

// String names the locks, for messages.
func (p *pool) String() string {
	return "the " + request{names: slices.Sorted(slices.Values(p.names))}.String()
}

// freeLocks returns the locks whose queues are empty.
func (c *Client) freeLocks(ctx context.Context, names []string) (free []string, _ error) {
	ctx, cancel := c.core.Conn.WithTimeout(ctx)
	defer cancel()
	if err := c.core.Pending.Wait(ctx, names...); err != nil { // a lock that this client has released must not look taken
		return nil, c.core.Conn.ReadError(ctx, "wait for an earlier write", err)
	}
	for some := range slices.Chunk(names, MaxLocks) {
		var reads []clientv3.Op
		for _, name := range some {
			reads = append(reads, clientv3.OpGet(c.core.Space.Queue(name), clientv3.WithPrefix(), clientv3.WithCountOnly()))
		}
		resp, err := c.core.Conn.Read(ctx, "read their queues", conn.Txn{Then: reads})
		if err != nil {
			return nil, err
		}
		for i, name := range some {
			if resp.Responses[i].GetResponseRange().Count == 0 {
				free = append(free, name)
			}
		}
	}
	return free, nil
}
