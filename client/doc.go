// Package client takes locks in a fencelock cluster, or in any etcd cluster of version
// 3.5 or later. It also reads and writes records behind these locks. A holder that has
// been overtaken can neither read nor change them, so no update is lost.
//
//	c, err := client.New(client.Config{Endpoints: []string{"127.0.0.1:2379"}})
//	…
//	err = c.Update(ctx, "accounts/42", func(ctx context.Context, tx *client.Tx) error {
//		balance, err := tx.Get("balance")
//		if err != nil {
//			return err
//		}
//		return tx.Put("balance", add(balance, 10))
//	})
//
// # What to use
//
//	Update              read and change records behind a lock: safe, and the fastest way
//	Do, Lock, TryLock   hold a lock while working on other things, with a fencing token
//	LockShared          several readers at a time; no token, but fenced reads
//	LockAll             several locks together, with one token; if one is lost, all are
//	Semaphore           as many holders as its limit; no tokens, since they do not
//	                    exclude each other
//	Campaign            an election: a Lock whose claim carries a value; see Leader
//	                    and Observe
//	Inspect, Locks,     see who holds and who waits; Break takes a lock away
//	Watch, Break
//
// # Sessions, claims, locks
//
// A [Session] is a lease in the cluster, its renewals, and a local deadline. A client
// opens a session when it first needs one, and replaces it when it is lost. A claim is an
// entry in a lock's queue: a key that is attached to the session's lease. Its create
// revision never changes, and is the fencing token. The oldest claim in a queue holds the
// lock, and a [Lock] is the handle of a claim that holds.
//
//	              enqueue                    the claim ahead ends
//	Lock(ctx) ───────────────▶ waiting ──────────────────────────▶ held ──▶ Unlock ──▶ ended
//	    │    no claim ahead ──────│──────────────────────────────▶  │                (ErrNotHeld)
//	    │                         │ ctx ends: claim removed         │
//	    ▼                         ▼                                 ▼
//	ErrUnavailable      ctx's error, ErrLocked          lease or claim gone, or the deadline
//	                    lease or claim gone: ErrLost    has passed: ended (ErrLost)
//
// A handle that has ended stays ended. Locking again returns a new one, with a higher
// token.
//
// # How long a lock can be trusted
//
// A lock can be trusted until its session's deadline. This is the time at which the last
// successful renewal was sent, plus the TTL, minus a margin of 10 % (at least 500 ms);
// see package lease. The client needs no network to notice that the deadline has passed:
// Done is closed, Err returns [ErrLost], and every context returned by [Lock.Bind] is
// cancelled. Err reads the clock itself, so it is right as soon as a paused process
// continues.
//
// # Guarantees
//
//   - A lock's tokens rise in the order in which it is granted.
//   - As long as clocks run at about the same rate, a holder learns that it has lost the
//     lock before anyone else can get it. It notices a break within about a second, and
//     one more for every 2,500 locks that its client holds.
//   - Behind a fence (see [Lock.KV] and package fencing), an acknowledged write is never
//     lost to an older holder, no matter what pauses, dies or is cut off.
//   - Each write is applied once or not at all, no matter what is lost, late or repeated
//     on the way. [ErrUncertain] means that the client does not know which.
//   - Locks are granted first come, first served. Users of etcd's own concurrency.Mutex
//     and "etcdctl lock" wait in the same queue if they use the same prefix.
//   - A call that is cancelled, times out or fails leaves no claim behind. If the claim
//     cannot be removed at once, the session removes it later, at the latest when it
//     ends.
//
// # What is not guaranteed
//
//   - Mutual exclusion outside a fence. A process can pause right after it has called
//     Err, and write when it continues. No lock service can prevent that.
//   - That a holder learns of it first if somebody else breaks its lock, deletes its claim
//     or revokes its lease. Up to 0.2 s after the last two, a waiter may still be granted
//     the lock, and then loses it as a holder does. Fences hold in all these cases.
//   - Progress without a majority of the members.
//   - That a dead holder's lock is free sooner than its TTL plus about a second. A session
//     starts over when the leader changes, so it can take up to TTL + election + TTL. (With a
//     TTL above five minutes, fencelock's members keep the time that is left instead.)
//
// # Reading the code
//
// docs/design.md explains the design. The lock path is in these files, in this order:
//
//	acquire.go     from the call to the handle: puts claims, waits, takes them back
//	localqueue.go  goroutines of one session take turns, with one claim between them
//	wait.go        waits until no claim is ahead
//	handle.go      what a handle holds, and how it ends
//	session.go     the lease, and what ends with it
//	sessions.go    opens the default session, and replaces it
//	update.go      changes records, with a claim only if somebody else wants the lock
//	uncertain.go   makes later calls wait for an update whose outcome is unknown
//
// They use the packages claims (reads a lock's queue in etcd), queue (who holds, who
// waits), lease (how long a lease can be trusted), fencing/kv/journal (applies each write
// once) and fencing/kv/outcome (which member answers, and what an error means). Package
// holds puts claims that belong to no process into the same queues, for the HTTP API.
//
// # Goroutines
//
// A session runs three goroutines, which renew its lease, watch the clock and check its
// claims, and a fourth one while it has something to write. A client with several
// endpoints runs one that follows the leader. [Session.Close] and [Client.Close] end them
// and wait for them. A long wait for a lock starts one for its second watch, which ends
// with the wait.
package client
