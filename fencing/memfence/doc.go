// Package memfence fences resources that only one process works on. It keeps the fences in that
// process's memory, and protects only work that is complete by the time it leaves the fence. If the
// data is in a store that has its own fence, use that fence instead.
//
// # Check and work in one step
//
// A database checks the token and writes in one transaction. Memory has no transactions,
// so the guard is held while the work runs, from [Fence.Enter] until leave is called.
// Work with the same token runs concurrently. A newer token raises the fence at once, but
// its work starts only when all older work is done:
//
//	33 ──enter──────── work ────────leave──▶
//	34       └─ enter ─ ─ ─ waits ─ ─ ─ ─ ─┴──── work ────leave──▶
//	33            └─ enter: stale, because 34 has raised the fence
//
// # Admitted work is never canceled
//
// Neither a newer holder nor the caller's context cancels the work under token 33. Cancellation
// does not stop the work, only the wait for it: a proxy, a database driver or http.TimeoutHandler
// returns at once, while the write that it started continues, and could land after the writes of
// token 34. For the same reason, timeouts belong outside the fence.
//
// Work that never ends therefore blocks all newer holders. They get fencing.ErrUnavailable after
// [Config].MaxWait, and are never admitted while it runs. Work that can stop early should watch
// [StopRequested]. Reads are safe to cancel, and httpfence and grpcfence do cancel them.
//
// # Work with an unknown outcome
//
// If a connection to a backend breaks during a write, there is no way to tell when the write ends.
// The fence does not try to detect this. The work reports it with [MarkUncertain], or with one of
// the statuses that httpfence and grpcfence document, and then counts as running for another
// [Config].Settle. That time is an estimate, not a guarantee. A backend that takes longer can still
// overwrite a newer holder's data, and so can work that gives up without reporting it.
//
// # Restarts
//
// The fence is lost when the process ends, so [Config].Verify is required. The first token
// that each guard sees after a restart is admitted only if the lock service confirms that it
// still holds the lock. The new process knows nothing of the old one's work. If a backend may
// still be applying that work, let Verify wait for it, as examples/proxy does.
//
// # Limitations
//
// Two processes behind one load balancer have two separate fences. A resource that several
// processes work on needs a fence that is stored with it.
//
// Entries, each a guard's name and a token, are never removed, because that would lower
// the fence. There are at most as many entries as locks, but with [Unverified], callers can
// create any number of them.
package memfence
