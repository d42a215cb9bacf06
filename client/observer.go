package client

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// Observer receives events of a client, for metrics and traces. Its methods are called
// from several goroutines while callers wait, so they must be quick. Package metrics has
// an Observer for Prometheus, and the module client/oteltrace has one for OpenTelemetry.
//
// A ctx carries the values of the caller's context, such as a trace, but does not end.
// locks has one name, or several for locks that are taken or updated together.
type Observer interface {
	// Acquired reports that locks were acquired after waiting this long, or, if err
	// is not nil, why they were not.
	Acquired(ctx context.Context, locks []string, waited time.Duration, err error)

	// Ended reports that locks were released or lost after being held this long. cause is
	// ErrNotHeld if they were released, and ErrLost if they were lost.
	Ended(ctx context.Context, locks []string, held time.Duration, cause error)

	// Updated reports the end of a call to Update or UpdateAll. If it had to take the locks,
	// Acquired and Ended are called too.
	Updated(ctx context.Context, locks []string, took time.Duration, err error)

	// Renewed reports how long the renewal of a session took.
	Renewed(took time.Duration, err error)

	// Refused reports that a fenced store refused an operation of seq.
	Refused(ctx context.Context, seq fencing.Sequencer, err error)
}

// Observers passes all events to each of several observers.
type Observers []Observer

// Acquired implements Observer.
func (all Observers) Acquired(ctx context.Context, locks []string, waited time.Duration, err error) {
	for _, o := range all {
		o.Acquired(ctx, locks, waited, err)
	}
}

// Ended implements Observer.
func (all Observers) Ended(ctx context.Context, locks []string, held time.Duration, cause error) {
	for _, o := range all {
		o.Ended(ctx, locks, held, cause)
	}
}

// Updated implements Observer.
func (all Observers) Updated(ctx context.Context, locks []string, took time.Duration, err error) {
	for _, o := range all {
		o.Updated(ctx, locks, took, err)
	}
}

// Renewed implements Observer.
func (all Observers) Renewed(took time.Duration, err error) {
	for _, o := range all {
		o.Renewed(took, err)
	}
}

// Refused implements Observer.
func (all Observers) Refused(ctx context.Context, seq fencing.Sequencer, err error) {
	for _, o := range all {
		o.Refused(ctx, seq, err)
	}
}
