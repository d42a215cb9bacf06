package fencing

import (
	"errors"
	"fmt"
)

// Each of these errors corresponds to a decision that the caller has to make. They are returned wrapped with the lock's
// name and the reason, so test for them with [errors.Is].
var (
	// ErrStale means that the fence has admitted a higher token, or refuses this one
	// after a break or a restore. The caller has been overtaken and must stop; retrying
	// cannot help. It is returned as a [*StaleError].
	ErrStale = errors.New("stale fencing token")

	// ErrNotHeld means that the token does not hold the lock: its claim has ended, or is still waiting. It also
	// stands in for ErrNotIssued if the store can no longer tell whether the claim ever existed. Nothing was written.
	ErrNotHeld = errors.New("lock not held")

	// ErrNotIssued means that no claim on this lock ever had that token. Nothing was
	// written, and the fence did not change.
	ErrNotIssued = errors.New("token was never issued")

	// ErrMissing means that the operation had no sequencer.
	ErrMissing = errors.New("missing")

	// ErrMalformed means that a token or a sequencer is not well formed. Package client also returns it for other
	// invalid arguments, such as a time limit or the reason for a break.
	ErrMalformed = errors.New("malformed")

	// ErrWrongGuard means that the sequencer belongs to a lock other than the one that
	// guards the resource.
	ErrWrongGuard = errors.New("sequencer of another lock")

	// ErrFenceLost means that the resource has lost data that this holder previously read or wrote,
	// for example in a failover, an eviction, a restore or a delete. Its fence has reverted to an
	// earlier state, so an older holder may have been admitted since. The operation wrote nothing,
	// and the holder's later operations are refused too. Take the lock again, and check the data.
	ErrFenceLost = errors.New("the fence has gone back")

	// ErrUncertain means that the operation may or may not have been applied: no response proved
	// either outcome. Each fence documents the responses that it accepts as proof.
	//
	// The operation is applied at most once, and never after a later operation on the same handle, such as a kv.KV, has
	// been acknowledged. Read through that handle before you decide whether to retry: a read by any other route may run
	// before the operation is applied.
	ErrUncertain = errors.New("outcome unknown")

	// ErrUnavailable means that the resource could not be reached or has no quorum, and
	// nothing was changed. It is safe to retry.
	ErrUnavailable = errors.New("unavailable")

	// ErrInvalidName means that a lock's name or a key is not valid, or that a list of names
	// is empty, too long or repeats a name. This is detected before any request is sent.
	ErrInvalidName = errors.New("invalid name")
)

// StaleError says which fence refused which token. errors.Is reports it as [ErrStale].
type StaleError struct {
	Guard   string // the lock that guards the resource
	Token   Token  // the token that was refused
	Highest Token  // the highest token that the fence knows
}

// Error names the guard and both tokens, and says what to do.
func (e *StaleError) Error() string {
	if e.Highest <= e.Token {
		return fmt.Sprintf("%v: token %v of %q: the fence refuses it and older ones "+
			"(the lock was broken, or the cluster restored); take the lock again",
			ErrStale, e.Token, e.Guard)
	}
	return fmt.Sprintf("%v: token %v of %q: the fence has admitted %v; take the lock again and redo the work from a fresh read",
		ErrStale, e.Token, e.Guard, e.Highest)
}

// Is reports whether target is [ErrStale].
func (e *StaleError) Is(target error) bool { return target == ErrStale }
