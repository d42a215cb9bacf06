package recipe

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

// MaxPool is the highest number of locks that LockAny can choose from.
const MaxPool = 4096

const (
	firstWaiterPoll = 100 * time.Millisecond // the longest pause of the first waiter, before jitter
	laterWaiterPoll = time.Second
)

// LockAny takes whichever of the locks is free, or waits until ctx ends for the first that is. [client.Lock.Name]
// says which one it is. It is an ordinary lock: its token is that of a claim in its own queue, and it
// excludes those who take it by name. If several are free, LockAny chooses at random. It skips the
// exclusive locks that ctx is bound to, so a holder can take a second one.
//
// Waiters with the same names are served in order, within about 0.1 s of a release. They line up for
// the lock "<lowest name>.pool-<hash>". Those who wait for a lock by its name come before them.
//
// There can be 1 to MaxPool names. One that is given twice is refused with ErrInvalidName. The other errors
// are those of [client.Client.Lock].
func LockAny(ctx context.Context, c *client.Client, names ...string) (*client.Lock, error) {
	p, err := newPool(ctx, c, names)
	if err != nil {
		return nil, err
	}
	lock, err := p.tryUnlessOthersWait(ctx)
	if mayWaitAfter(err) {
		lock, err = p.wait(ctx, err)
	}
	return lock, err
}

// TryLockAny is like [LockAny], but returns ErrLocked if all the locks are taken. It does not
// yield to waiters. Its other errors are those of [client.Client.TryLock].
func TryLockAny(ctx context.Context, c *client.Client, names ...string) (*client.Lock, error) {
	p, err := newPool(ctx, c, names)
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
	client *client.Client
	names  []string // that the caller may get, in random order
	line   string
}

func newPool(ctx context.Context, c *client.Client, names []string) (*pool, error) {
	if len(names) == 0 || len(names) > MaxPool {
		return nil, fmt.Errorf("lock any of %d names: want 1 to %d", len(names), MaxPool)
	}
	sorted := slices.Sorted(slices.Values(names))
	p := &pool{client: c, line: lineOf(sorted)}
	for i, name := range sorted {
		if i > 0 && name == sorted[i-1] {
			return nil, fmt.Errorf("%w: lock %q is in the pool twice", client.ErrInvalidName, name)
		}
		if _, held := fencing.FromContext(ctx, name); !held {
			p.names = append(p.names, name)
		}
	}
	if len(p.names) == 0 {
		return nil, fmt.Errorf("lock any of %q: %w: it holds them all, and would wait for itself", sorted, client.ErrReentrant)
	}
	rand.Shuffle(len(p.names), func(i, j int) { p.names[i], p.names[j] = p.names[j], p.names[i] })
	return p, nil
}

// lineOf names the line of a pool after its lowest name, so that its users have the right to lock it.
func lineOf(sorted []string) string {
	hash := sha256.Sum256([]byte(strings.Join(sorted, "#")))
	suffix := fmt.Sprintf(".pool-%x", hash[:4])
	return strings.ToValidUTF8(sorted[0][:min(len(sorted[0]), keys.MaxName-len(suffix))], "") + suffix
}

func (p *pool) tryUnlessOthersWait(ctx context.Context) (*client.Lock, error) {
	return p.try(ctx, func(free []string) []string {
		if !slices.Contains(free, p.line) {
			return nil
		}
		return free
	})
}

// mayWaitAfter reports whether a later try may succeed. If the cluster cannot be reached for good, the wait for the line says so.
func mayWaitAfter(err error) bool {
	return errors.Is(err, client.ErrLocked) || errors.Is(err, client.ErrUnavailable)
}

// wait joins the line, and tries the pool until it gets a lock. failure is the error of the last try.
func (p *pool) wait(ctx context.Context, failure error) (*client.Lock, error) {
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
		case !mayWaitAfter(err):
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
		line, err := p.client.Acquire(ctx, client.Request{Names: []string{p.line}, Purpose: client.PurposePool})
		result <- err
		if err == nil {
			<-ctx.Done()
			line.UnlockAsync()
		}
	}()
	return result, func() {
		cancel()
		<-left
	}
}

// try finds out which of the locks and the line are free, and tries those that choose returns.
func (p *pool) try(ctx context.Context, choose func(free []string) []string) (*client.Lock, error) {
	free, err := p.client.FreeLocks(ctx, append(slices.Clip(p.names), p.line))
	if err != nil {
		return nil, fmt.Errorf("any of %v: %w", p, err)
	}
	for _, name := range choose(free) {
		if name == p.line {
			continue
		}
		if lock, err := p.client.TryLock(ctx, name); !errors.Is(err, client.ErrLocked) {
			return lock, err
		}
	}
	return nil, fmt.Errorf("each of %v is %w", p, client.ErrLocked)
}

// String names the locks, for messages.
func (p *pool) String() string {
	const shown = 5
	names := slices.Sorted(slices.Values(p.names))
	if len(names) > shown {
		return fmt.Sprintf("the locks %q and %d more", names[:shown], len(names)-shown)
	}
	return fmt.Sprintf("the locks %q", names)
}
