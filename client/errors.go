package client

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/client/lease"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// There is one error for each decision that a caller makes. They are returned wrapped,
// with the lock's name and the reason, so compare them with [errors.Is].
var (
	// ErrLocked means that the lock is taken. It is returned as a [*LockedError]. If Lock
	// ran out of time, the error also matches context.DeadlineExceeded.
	ErrLocked = errors.New("locked")

	// ErrLost means that the lock, or a place in its queue, was lost: the session ended,
	// or the claim was broken. Stop the work. Locking again returns a new handle with a
	// new token.
	ErrLost = lease.ErrLost

	// ErrReentrant means that the context already carries this lock. Locks are not
	// reentrant: the caller would wait for itself forever.
	ErrReentrant = errors.New("lock already held by this context")

	// ErrNestedUpdate means that Update was called within the function of another Update.
	// The inner one has done nothing.
	ErrNestedUpdate = errors.New("updates cannot be nested")

	// ErrClosed means that the client or session was closed.
	ErrClosed = errors.New("closed")

	// ErrUnavailable means that no majority of the cluster answered in time, and that the
	// lock is not held. It is safe to retry.
	ErrUnavailable = fencing.ErrUnavailable

	// ErrFellBehind means that the loop over [Client.Watch] took events more slowly than they
	// came, and has missed some. Watch again, and read the locks if their state matters.
	ErrFellBehind = errors.New("the reader fell behind, and has missed events")

	// ErrTwoClusters means that the endpoints lead to two clusters. The client checks before
	// its first request, and about every 10 s while it is in use. It then loses its locks and
	// refuses all requests.
	ErrTwoClusters = outcome.ErrTwoClusters
)

// These errors of package fencing are returned by this package, too.
var (
	ErrStale       = fencing.ErrStale
	ErrNotHeld     = fencing.ErrNotHeld
	ErrNotIssued   = fencing.ErrNotIssued
	ErrMissing     = fencing.ErrMissing
	ErrMalformed   = fencing.ErrMalformed
	ErrWrongGuard  = fencing.ErrWrongGuard
	ErrUncertain   = fencing.ErrUncertain
	ErrInvalidName = fencing.ErrInvalidName
)

// CauseOf classifies losses for metrics. It returns "deadline" if no renewal was answered
// in time, "lease" if the cluster had ended the lease, and "claim" if only the claim was
// gone.
func CauseOf(lost error) string {
	switch {
	case errors.Is(lost, lease.ErrDeadline):
		return "deadline"
	case errors.Is(lost, lease.ErrGone):
		return "lease"
	}
	return "claim"
}

// LockedError reports who holds the lock. It matches [ErrLocked].
type LockedError struct {
	// Holder is the holder as last read. Its Token is 0 if the holder could not be read
	// in time, or has changed since.
	Holder Claim
	what   string // what is locked: lock "…" or semaphore "…"
}

// Error returns a text with the lock's name, its holder, and the time of the claim.
func (e *LockedError) Error() string {
	if e.Holder.Token == 0 {
		return e.what + " is held by another client"
	}
	text := fmt.Sprintf("%s is held by %s, token %v", e.what, ownerOf(e.Holder), e.Holder.Token)
	if !e.Holder.Since.IsZero() {
		text += ", claimed " + e.Holder.Since.Format(time.RFC3339)
	}
	if e.Holder.Lease == 0 {
		text += fmt.Sprintf("; key %s has no lease, so it will never end by itself: delete it if nobody owns it", e.Holder.Key)
	}
	return text
}

// Is reports whether target is [ErrLocked].
func (e *LockedError) Is(target error) bool { return target == ErrLocked }

// ownerOf returns the name of a claim's owner. Claims of other etcd clients have none.
func ownerOf(c Claim) string { return cmp.Or(c.Owner, "an unnamed client (key "+c.Key+")") }
