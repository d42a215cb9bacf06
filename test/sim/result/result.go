// Package result is what one run of the simulator tells the command that has started it.
package result

import "time"

// Run is the result of one seed.
type Run struct {
	Seed       uint64
	Setup      string        // what the seed has chosen, in words
	Stormy     time.Duration // the virtual time under faults
	Operations int
	Faults     int
	Digest     string // of the history; equal for equal histories
	Violations []Violation
}

// Violation is a broken promise.
type Violation struct {
	Check string
	Text  string
	At    time.Duration // virtual; 0 if it has no time
	Lock  string        // empty if it concerns no particular one
}
