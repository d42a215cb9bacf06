package console

import (
	"context"
	"slices"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

// readName returns the lock and the semaphore with a name, as they are now. A snapshot can be 20 seconds old, and would call a
// lock free that has been taken since, or show a holder above its own break. If the queues cannot be read, readName returns
// their last known state. Its only error is a refusal.
func (c *Console) readName(ctx context.Context, s *snapshot, name string) (plain, semaphore lock, _ error) {
	plain, semaphore = s.find(name, false), s.find(name, true)
	if s.outage {
		return plain, semaphore, nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var permits inspect.Queue
	claims, err := inspect.Lock(ctx, c.core, name)
	if claims.Name != "" { // at most the fence is invalid, which readStore reports
		permits, err = inspect.Semaphore(ctx, c.core, name)
	}

	switch {
	case auth.Refused(err):
		return lock{}, lock{}, err
	case err != nil:
		last := &snapshot{at: time.Now(), read: s.read, locks: []lock{plain, semaphore}}
		last.beginOutage(ctx)
		return last.find(name, false), last.find(name, true), nil
	}

	plain = c.update(ctx, plain, claims)
	plain.fenced = claims.Fence != 0
	return plain, c.update(ctx, semaphore, permits), nil
}

// update returns a lock of a snapshot with a newer queue. While the holders are the same, it keeps what the snapshot knows about
// their sessions, and about deadlocks, which only the list of all locks reveals.
func (c *Console) update(ctx context.Context, l lock, queue inspect.Queue) lock {
	newer := diagnose.LockOf(queue, nil)
	if !slices.EqualFunc(l.Holders, newer.Holders, func(a, b diagnose.Claim) bool { return a.Token == b.Token }) {
		now := time.Now()
		own := &snapshot{at: now, read: now}
		own.setLocks(ctx, describe(ctx, c.core, []inspect.Queue{queue}))
		return own.locks[0]
	}

	l.Waiters = newer.Waiters
	l.Limit = newer.Limit
	if len(l.Waiters) == 0 {
		l.Why = ""
	}
	return l
}
