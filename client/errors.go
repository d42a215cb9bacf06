package client

import (
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/watchdog"
)

// Each of these errors corresponds to a decision that the caller has to make. They are returned wrapped with the
// lock's name and the reason, so test for them with [errors.Is].
var (
	// ErrLocked means that the lock is taken. It is returned as a [*LockedError]. If Lock
	// ran out of time, the error also matches context.DeadlineExceeded.
	ErrLocked = fencing.ErrLocked

	// ErrLost means that the lock, or a place in its queue, was lost: the session ended,
	// or the claim was broken (see [fencing.BrokenError]). Stop the work. Locking again returns a
	// new Lock with a new token.
	ErrLost = lease.ErrLost

	// ErrOverdue means that the holder gave up its lock because it reached [Options.MaxSilence] or
	// [Options.MaxDuration]. The returned error also matches ErrLost.
	ErrOverdue = watchdog.ErrOverdue

	// ErrReentrant means that the context already carries this lock. Locks are not
	// reentrant: the caller would wait for itself forever.
	//
	// Work that continues after the release, for example under [context.WithoutCancel], may use the old context to take
	// the lock again once this process has called Unlock or UnlockAsync, or Do has returned. Losing the lock is not
	// enough, because the work under it may still be running. The old context keeps its old token, so give fences the
	// context of the new lock.
	//
	// A context that got its sequencer from [fencing.NewContext] or from a middleware is always refused, because this
	// process cannot tell when that holder is done.
	ErrReentrant = errors.New("lock already held by this context")

	// ErrNestedUpdate means that an update was started from inside another update's function. The inner update
	// has no effect. Use [Client.UpdateAll] instead.
	ErrNestedUpdate = kvstore.ErrNestedUpdate

	// ErrClosed means that the client or session was closed.
	ErrClosed = core.ErrClosed

	// ErrUnavailable means that the cluster did not answer in time, or is overloaded. The call acquired no lock and
	// wrote nothing, so it is safe to retry. A lock that the caller already held may still be held, and needs its Unlock.
	ErrUnavailable = fencing.ErrUnavailable

	// ErrFull means that the cluster's store is full, which lasts until an operator makes room. Locks can still be renewed and
	// released, but not acquired. The write that filled the store may have been applied. If the client cannot find
	// out whether it was, the error also matches ErrUncertain.
	ErrFull = rpctypes.ErrNoSpace

	// ErrTwoClusters means that the endpoints belong to different clusters. The client checks this before its
	// first request, then every minute while in use, or every 10 s while an endpoint is not answering. If the
	// check fails, the client loses its locks and refuses all requests.
	ErrTwoClusters = conn.ErrTwoClusters

	// ErrFenceAhead means that a fence refused the holder because it has seen a token that this cluster has not
	// issued. Unlike with ErrStale, taking the lock again does not help; the error message explains what to do.
	ErrFenceAhead = errors.New("the fence is ahead of the cluster")

	// ErrWrongPermits means that a semaphore is in use with a different number of permits, or that the number is invalid.
	ErrWrongPermits = queue.ErrWrongPermits
)

// This package also returns these errors from package fencing.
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

// LossReason classifies losses for metrics. It returns "deadline" if no renewal was answered
// in time, "lease" if the cluster had ended the lease, "overdue" for [ErrOverdue], and "claim" if only
// the claim was gone.
func LossReason(lost error) string {
	switch {
	case errors.Is(lost, lease.ErrDeadline):
		return "deadline"
	case errors.Is(lost, lease.ErrGone):
		return "lease"
	case errors.Is(lost, ErrOverdue):
		return "overdue"
	}
	return "claim"
}

// LockedError reports who holds the lock, in its field Holder. It matches [ErrLocked]. See [fencing.LockedError].
type LockedError = fencing.LockedError
