// Package seam gives the recipes and the commands two things that package client does not offer to programs:
// stating what a lock is for, and stopping its timers.
//
// The types of package client embed those of this package under unexported names. So the calls
// are checked by the compiler, and add nothing to the public API.
package seam

import "github.com/fencelock/fencelock/internal/wire/keys"

// Options is embedded in client.Options.
type Options struct{ purpose keys.Purpose }

func (o *Options) options() *Options { return o }

// WithPurpose returns a copy of a client.Options whose claims state a purpose.
func WithPurpose[O any, P interface {
	*O
	options() *Options
}](opts O, purpose keys.Purpose) O {
	P(&opts).options().purpose = purpose
	return opts
}

// PurposeOf returns the purpose that was set with [WithPurpose], or "".
func PurposeOf(o Options) keys.Purpose { return o.purpose }

// Timers is embedded in every kind of lock. The zero value is for a lock without limits.
type Timers struct{ suspend func() (restart func()) }

// NewTimers returns the Timers on which [SuspendLimits] calls suspend.
func NewTimers(suspend func() (restart func())) Timers { return Timers{suspend} }

func (t Timers) timers() Timers { return t }

// Timed is any kind of lock or permit of package client.
type Timed interface{ timers() Timers }

// SuspendLimits stops enforcing a lock's MaxSilence and MaxDuration until restart is called, which resets both
// timers. It is for the bookkeeping before and after the work, such as recording that a job has succeeded. A lock
// that has already reached a limit stays lost. Calls do not nest.
func SuspendLimits(lock Timed) (restart func()) {
	if suspend := lock.timers().suspend; suspend != nil {
		return suspend()
	}
	return func() {}
}
