// Package adaptertest has the suites that some of our fences must pass in addition to fencingtest.Run.
//
// [Crash] kills an adapter's process before each of its steps. [RunService] tests middleware with empty and
// streamed requests, callers that pause or hang up, and handlers that fail.
//
// The package's own tests run both against adapters that are deliberately wrong.
package adaptertest

import "time"

const (
	guard      = "accounts/42"
	otherGuard = "accounts/43"
)

// opTimeout is far more than an operation takes, even with -race on a busy machine.
const opTimeout = time.Minute
