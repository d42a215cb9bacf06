// Package fencingtest is the conformance suite for fences. It checks what every adapter
// in this module must do, and what your own fence should do.
//
// An adapter's test describes its resource in a [Harness] and calls [Run]. The suite
// accesses the resource through a single function, [Resource]: it performs one operation
// with one sequencer and returns what it read, or the adapter's error. Nothing bypasses
// the fence, so the suite relies on what a holder can observe:
//
//   - "nothing was written" is a read with the token that must still be admitted;
//   - "the fence did not move" is an operation with a lower token that must be admitted.
//
// # What is checked
//
//	lower tokens refused, equal ones admitted, higher ones adopted, for every kind of operation
//	the crossing: a newer holder's read stops the older writer before any newer write
//	if that read is rolled back, either the older writer or the newer one is refused
//	missing, impossible and malformed sequencers, and those of another lock
//	tokens that text, float64 and 32 bits would confuse; tokens above 2^53
//	Verify is called with tokens that would raise the fence, and with no others
//	the fence survives deletes and restarts; guards do not affect each other
//	a write that took effect is never reported as refused, whatever error the store responds with
//	a holder is told if a restore has undone its write, or its claim of the fence
//	a program that is configured with the wrong lock as the guard is refused
//	fifty racers: no acknowledged write is lost, and none lands after a higher token
//
// # Nothing is skipped silently
//
// If a resource cannot do something, list it in [Harness.Without] with the reason, which the suite
// prints. Everything else is checked, and fails if it does not work. The only exceptions are the cases
// that inject a fault, such as [Harness.BackUp]: they run only if the harness provides the function.
//
// The package's own tests run the cases of Run against fences that
// are deliberately wrong, and make sure that each case rejects at least one of them.
package fencingtest
