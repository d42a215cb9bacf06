package client

import (
	"context"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/seam"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxLocks is the highest number of locks that [Client.AcquireAll] can take together.
const MaxLocks = 100

// Options says how a lock or permit is taken and held. Every option applies to every kind. The zero Options
// waits, and sets no limits.
type Options struct {
	Try bool // do not wait: return ErrLocked if the lock is taken

	// MaxSilence is how long the work may go without progress, and MaxDuration how long the lock may be held at all. Each is
	// at least a second, and counts from the grant; by default there is no limit. Progress is a call of [fencing.Progress]
	// or [Lock.Progress], or a write that this process makes with the lock's token behind a fence.
	//
	// At a limit, the lock's context is canceled with [ErrOverdue], and the lock goes to the next holder even if the work
	// ignores that. fencelock's store refuses the token from then on. Other fences refuse it only once the next holder has
	// passed them, and work without a fence can overlap with that holder's.
	MaxSilence, MaxDuration time.Duration

	Labels map[string]string // shown to people who look at the lock
	Value  []byte            // for others to read with [Client.Holders]; cannot be changed later

	seamOptions
}

// seamOptions lets the recipes state the purpose of their locks.
type seamOptions = seam.Options

// Mode says with whom the holder of a [Claim] shares its lock. It is a string.
type Mode = keys.Mode

// These are the modes. Only an exclusive holder has a fencing token: the others do not
// exclude each other, and so must not fence each other.
const (
	// ModeExclusive shares the lock with nobody.
	ModeExclusive Mode = "exclusive"

	// ModeShared is for readers. A shared claim holds as soon as no exclusive one is ahead of it. Exclusive
	// claims that come later wait for it, and shared claims behind those wait for them.
	ModeShared Mode = "shared"

	// ModePermit is for one permit of a semaphore, which has nothing to do with the lock of
	// the same name.
	ModePermit Mode = "permit"
)

// request returns the request for some names with these options.
func (o Options) request(mode keys.Mode, names ...string) request {
	return request{
		names:   names,
		mode:    mode,
		try:     o.Try,
		limits:  keys.Limits{MaxSilence: o.MaxSilence, MaxDuration: o.MaxDuration},
		purpose: seam.PurposeOf(o.seamOptions),
		labels:  o.Labels,
		value:   o.Value,
	}
}

// request says which claims a call needs, and how it waits for them.
type request struct {
	names   []string // one, or several to be held together, sorted
	mode    keys.Mode
	limit   int           // of a semaphore
	try     bool          // do not wait
	maxWait time.Duration // 0: until the context ends
	limits  keys.Limits   // of the holder
	purpose keys.Purpose
	labels  map[string]string
	value   []byte
}

// String names the locks, for messages.
func (r request) String() string {
	const shown = 5
	switch {
	case len(r.names) > shown:
		return fmt.Sprintf("locks %q and %d more", r.names[:shown], len(r.names)-shown)
	case len(r.names) > 1:
		return fmt.Sprintf("locks %q", r.names)
	}
	return queue.Queue{Lock: r.names[0], Mode: r.mode}.String()
}

// check returns an error if the request can be refused without asking the cluster.
func (r request) check(ctx context.Context) error {
	if err := keys.CheckNames(r.names); err != nil {
		return err
	}
	if err := r.limits.Check(); err != nil {
		return fmt.Errorf("%v: %w", r, err)
	}
	for _, name := range r.names {
		switch token := tokenFrom(ctx, name); {
		case r.mode == keys.Permit:
		case kvstore.IsUpdating(ctx, name):
			return fmt.Errorf("lock %q: %w: Update is running on this lock: use its Tx instead", name, ErrReentrant)
		case token != 0:
			return fmt.Errorf("lock %q: %w, token %v: it would wait for itself; use that lock, as in l.KV().Update",
				name, ErrReentrant, token)
		}
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%v: %w", r, err)
	}
	return nil
}
