// Package fencing defines the types that a lock service shares with the resources it
// protects and with its callers: tokens, sequencers, claims, and the errors that refuse them.
//
// # Why fences are needed
//
// A process that pauses for longer than its lease wakes up still believing that it holds
// the lock. No lock service can prevent that on its own, so the resource itself has to
// refuse the process's writes.
//
// To make this possible, each holder of a lock gets a [Token] that is higher than the
// previous holder's. For each lock, the resource remembers the highest token it has
// accepted, and refuses lower ones. The stored token and this check together are called a
// fence:
//
//	        token 33                      token 34
//	A ──────────────── pause ─ ─ ─ ─ ─ ─ ─ ─ ─ ─ write(33) ──▶ refused: [StaleError]
//	B                        ── read(34) ── write(34) ──▶      the fence is at 34
//
// A holder's first operation raises the fence to its token, even if that operation is a
// read. Otherwise, A could still write between B's read and B's write, and A's update would
// be lost.
//
// # Terms
//
//   - A guard is the name of the lock that protects a set of keys, rows or files.
//   - A [Sequencer] is a lock's name together with a token, such as "accounts/42#1234". The
//     holder sends it to the resource with each request, either explicitly or in a context
//     (see [NewContext]).
//   - A fence admits a token that is at least as high as the one it has stored. It refuses
//     tokens that are lower ([ErrStale]), missing ([ErrMissing]), malformed
//     ([ErrMalformed]) or issued for a different lock ([ErrWrongGuard]).
//
// # Guarantees
//
// Behind a fence, an acknowledged write is never lost to an older holder. This guarantee
// requires the resource to keep the fence for as long as it keeps the data, and to check
// the token and write in one atomic step. Neither this package nor any lock service can
// guarantee mutual exclusion without a fence.
//
// This package imports only the standard library.
package fencing
