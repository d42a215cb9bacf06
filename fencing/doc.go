// Package fencing defines what a lock service and the resources it protects have in
// common: tokens, sequencers, and the errors of a fence.
//
// # Why fences are needed
//
// A process that pauses past its lease wakes up still believing that it holds the lock.
// No lock service can prevent that on its own: the resource has to refuse. So every grant
// of a lock comes with a [Token] that rises with every acquisition, and a resource remembers,
// for each guard, the highest token it has admitted. That memory, and the check against
// it, is the fence:
//
//	        token 33                      token 34
//	A ──────────────── pause ─ ─ ─ ─ ─ ─ ─ ─ ─ ─ write(33) ──▶ refused: [StaleError]
//	B                        ── read(34) ── write(34) ──▶      the fence is at 34
//
// A holder's first operation raises the fence, even if it is a read. B reads before it
// writes, and if A could still write in between, A's update would be lost.
//
// # Terms
//
//   - A guard is the name of the lock that protects a set of keys, rows or files.
//   - A [Sequencer] is a lock's name and a token, "accounts/42#1234". It is sent to the
//     resource with each request, explicitly or in a context ([NewContext]).
//   - A fence admits equal and higher tokens. It refuses lower ones ([ErrStale]), missing
//     ones ([ErrMissing]), malformed ones ([ErrMalformed]) and those of another lock
//     ([ErrWrongGuard]).
//
// # Guarantees
//
// Behind a fence, an acknowledged write is never lost to an older holder. This holds if
// the resource keeps its fence as long as its data, and checks and writes in one atomic
// step. Mutual exclusion outside a fence is not promised, by this package or by any lock
// service.
//
// This package imports only the standard library.
package fencing
