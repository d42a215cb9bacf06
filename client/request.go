package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxLocks is the highest number of locks that one [Request] can name.
const MaxLocks = 100

// Request says which locks [Client.Acquire] takes, and how. Only Names is required.
type Request struct {
	// Names has the name of the lock, or up to MaxLocks names of exclusive locks to hold together.
	// Their claims enter all queues at once, so callers that hold no other locks cannot deadlock.
	// They have one token, and if one is lost, all are. A name that is given twice counts once.
	Names []string

	Mode  Mode // default Exclusive
	Limit int  // for the mode Permit, the limit of the semaphore; see [Client.Semaphore]
	Try   bool // do not wait: return ErrLocked if the lock is taken

	// Any takes only one of the Names, at random among those that are free; [Lock.Name] says which. It requires Try and
	// the mode Exclusive, and costs a write even if all are taken. To wait for one, use recipe.LockAny.
	Any bool

	// ReleaseWith is a lock or permit that the caller holds only for the sake of this one. If the request is granted, that is
	// released when this lock ends, normally in the same commit. Otherwise it stays the caller's.
	ReleaseWith *Lock

	// MaxSilence is how long the work may go without progress, and MaxDuration how long the lock may be held at all. Each is
	// at least a second, and counts from the grant; by default there is no limit. Progress is a call of [Lock.Progress],
	// or a write that this process makes with the lock's token behind one of fencelock's fences.
	//
	// At a limit, the lock's context is canceled with [ErrOverdue], and the lock goes to the next holder even if the work
	// ignores that. fencelock's store refuses the token from then on. Other fences refuse it only once the next holder has
	// passed them, and work without a fence can overlap with that holder's.
	MaxSilence, MaxDuration time.Duration

	Purpose Purpose           // what the lock is for, if waiting for it is normal; default none
	Labels  map[string]string // shown to people who look at the lock
	Value   []byte            // for others to read with [Client.Holders]; cannot be changed later
}

// Mode says with whom a holder shares its lock.
type Mode string

// These are the modes. Only an exclusive holder has a fencing token: the others do not
// exclude each other, and so must not fence each other.
const (
	// Exclusive shares the lock with nobody.
	Exclusive Mode = "exclusive"

	// Shared is for readers. A shared claim holds as soon as no exclusive one is ahead of it. Exclusive
	// claims that come later wait for it, and shared claims behind those wait for them.
	Shared Mode = "shared"

	// Permit takes one permit of the semaphore with that name, which has nothing to do with the lock of
	// the same name.
	Permit Mode = "permit"
)

// Purpose tells the tools for operators what a lock is for. If the holder has stated one, they do not report
// the lock as contended, or its waiters as part of a deadlock. It changes nothing about who gets the lock.
type Purpose string

// These are the purposes. Package recipe states them for its locks.
const (
	PurposeElection  Purpose = "election"  // the holder leads, and the waiters stand by
	PurposeWorkers   Purpose = "workers"   // the shared holders are the workers that divide a group's partitions
	PurposePartition Purpose = "partition" // the holder is the worker that has the partition
)

// parse returns the request with its defaults, or says which of its fields do not go together.
func (r Request) parse() (request, error) {
	req := request{
		names:   slices.Compact(slices.Sorted(slices.Values(r.Names))),
		mode:    keys.Mode(cmp.Or(r.Mode, Exclusive)),
		limit:   r.Limit,
		try:     r.Try,
		anyOne:  r.Any,
		outer:   r.ReleaseWith,
		limits:  keys.Limits{MaxSilence: r.MaxSilence, MaxDuration: r.MaxDuration},
		purpose: keys.Purpose(r.Purpose),
		labels:  r.Labels,
		value:   r.Value,
	}
	switch n := len(req.names); {
	case n == 0:
		return req, errors.New("the request has 0 names: set Request.Names")
	case n > MaxLocks:
		return req, fmt.Errorf("lock %d names together: want 1 to %d", n, MaxLocks)
	case req.mode != keys.Exclusive && req.mode != keys.Shared && req.mode != keys.Permit:
		return req, fmt.Errorf("%v: unknown mode %q: want Exclusive, Shared or Permit", req, r.Mode)
	case n > 1 && req.mode != keys.Exclusive:
		return req, fmt.Errorf("%v: only exclusive locks can be taken together", req)
	case req.anyOne && (!req.try || req.mode != keys.Exclusive):
		return req, fmt.Errorf("%v: Any requires Try and the mode Exclusive: to wait for one of several locks, use recipe.LockAny", req)
	case !req.purpose.Valid():
		return req, fmt.Errorf("%v: unknown purpose %q: use one of the constants, or a label for other information", req, r.Purpose)
	case req.limits.Check() != nil:
		return req, fmt.Errorf("%v: %w", req, req.limits.Check())
	case req.mode == keys.Permit:
		return req, checkLimit(req.names[0], req.limit)
	case req.limit != 0:
		return req, fmt.Errorf("%v: a lock has no limit: for a semaphore, set the mode to Permit", req)
	}
	return req, nil
}

// request is a [Request] that has been checked, or the request of an update.
type request struct {
	names   []string // one, or several to be held together
	mode    keys.Mode
	limit   int           // of a semaphore
	try     bool          // do not wait
	anyOne  bool          // take only one of the locks
	outer   *Lock         // is released with the lock, or nil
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
	for _, name := range r.names {
		if err := fencing.CheckName(name); err != nil {
			return err
		}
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
