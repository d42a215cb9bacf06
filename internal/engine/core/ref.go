package core

import "github.com/fencelock/fencelock/internal/wire/keys"

// Ref is the only way for the rest of this module to reach what package client does not offer to programs. A type of
// that package embeds a Ref under an unexported name, which adds nothing to the public API, and [Of] follows it:
//
//	client.Client         to its *Core
//	any lock or permit    to its Watchdog
//	client.Options        to the keys.Purpose of its claims, which [WithPurpose] sets
type Ref[T any] struct{ to T }

// RefTo returns a Ref to v.
func RefTo[T any](v T) Ref[T] { return Ref[T]{v} }

func (r Ref[T]) target() T { return r.to }

func (r *Ref[T]) set(v T) { r.to = v }

// Referrer is a type that embeds a [Ref].
type Referrer[T any] interface{ target() T }

// Of returns what r refers to.
func Of[T any](r Referrer[T]) T { return r.target() }

// WithPurpose returns a copy of a client.Options whose claims state a purpose.
func WithPurpose[O any, P interface {
	*O
	set(keys.Purpose)
}](opts O, purpose keys.Purpose) O {
	P(&opts).set(purpose)
	return opts
}

// Watchdog enforces the MaxSilence and MaxDuration of one lock. Its methods do nothing if the lock has no limits,
// and they do not revive a lock that has already reached one.
type Watchdog interface {
	// Suspend stops enforcing the limits until restart is called, which resets both timers. It is for the
	// bookkeeping before and after the work, such as recording that a job has succeeded. Calls do not nest.
	Suspend() (restart func())

	// DeferGiveUp keeps the lock held when it reaches a limit, so that the caller can stop the work first. Each time
	// the lock is found to be overdue, report is called with the limit's error, and must not block. After resume,
	// the next call to the lock's Err or Unlock gives an overdue lock up.
	DeferGiveUp(report func(overdue error)) (resume func())
}
