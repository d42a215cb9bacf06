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
//	UpdateAll           the same for several locks, in one commit: a transfer
//	Once                run a tick of a scheduled job in one of all processes
//	Lead                run a function whenever this process leads; see Leader
//	LockAny             take whichever of some locks is free
//	Partition           share a number of locks evenly with other workers
//	Do, Lock, TryLock   hold a lock while working on other things, with a fencing token
//	LockShared          several readers at a time; no token, but fenced reads
//	LockAll             several locks together, with one token; if one is lost, all are
//	Semaphore           as many holders as its limit; no tokens, since they do not
//	                    exclude each other
//	Campaign            one term of an election: a Lock whose claim carries a value
//	Inspect, List,      see who holds and who waits; Break takes a lock away
//	Break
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
//	ctx's error,        ctx's error, ErrLocked          lease or claim gone, or the deadline
//	ErrUnavailable      claim broken: ErrLost           has passed: ended (ErrLost)
//
// A handle that has ended stays ended. Locking again returns a new one, with a higher
// token.
//
// # How long a lock can be trusted
//
// A lock can be trusted until its session's deadline. This is the time at which the last
// successful renewal was sent, plus the TTL, minus a margin of 10 % (at least 500 ms).
// The client needs no network to notice that the deadline has passed:
// Done is closed, Err returns [ErrLost], and every context returned by [Lock.Bind] is
// cancelled. Err reads the clock itself, so it is right as soon as a paused process
// continues.
//
// # Guarantees
//
//   - A lock's tokens rise in the order in which it is granted.
//   - As long as clocks run at about the same rate, a holder learns that it has lost the
//     lock before anyone else can get it. It notices within a second that its claim was
//     broken or deleted, or within a third of its TTL if its member hangs at that time.
//   - Behind a fence (see [Lock.KV] and package fencing), an acknowledged write is never
//     lost to an older holder, no matter what pauses, dies or is cut off.
//   - Each write is applied once or not at all, no matter what is lost, late or repeated
//     on the way. [ErrUncertain] means that the client does not know which.
//   - Claims are granted first come, first served. Goroutines of one session that want the
//     same lock put their claims one after the other, so processes alternate. Users of etcd's own
//     concurrency.Mutex and "etcdctl lock" wait in the same queue if they use the same prefix.
//   - A call that is cancelled, times out or fails leaves no claim behind. If the claim
//     cannot be removed at once, the session removes it later, at the latest when it
//     ends.
//
// # What is not guaranteed
//
//   - Mutual exclusion outside a fence. A process can pause right after it has called
//     Err, and write when it continues. No lock service can prevent that.
//   - That a holder learns of it first if somebody else breaks its lock, deletes its claim
//     or revokes its lease. Fences hold in all these cases.
//   - Progress without a majority of the members.
//   - That a dead holder's lock is free sooner than its TTL plus about a second, and a second more
//     for every 1,000 sessions that end at the same time. A session starts over when the leader
//     changes, so it can take up to TTL + election + TTL. (With a TTL above five minutes,
//     fencelock's members keep the time that is left instead.)
//   - New locks while the members are overloaded. Lock then waits, and TryLock returns
//     [ErrUnavailable]. Renewals and releases go on.
//
// # Reading the code
//
// docs/design.md explains the design. Begin with acquire in acquire.go: enqueue, wait, hold.
//
//	acquire.go          the steps of every acquisition, and the wait
//	locker.go           runs them in a session, and starts over in an outage
//	session_ticket.go   puts the claims of a session, and deletes them
//	hold_ticket.go      the same for a hold, which has a lease of its own; hold_lease.go renews that
//	detached_ticket.go  the same in a session that belongs to no process; detached.go has its rules
//	handle.go           what a session holds, and how that ends
//	session.go          the lease, and what ends with it; default_session.go opens and replaces it
//	update.go           changes records, with a claim only if somebody else wants the lock
//	store.go            sends the requests of package kv; pending.go orders reads behind writes
//
// once.go, election.go, pool.go and partition.go build their calls from these.
//
// Three optimizations have files of their own: turnstile.go (one claim for all goroutines of a
// session), slots.go (claims reuse their keys) and retire.go (smaller sessions, where etcd checks rights).
//
// The machinery is internal: conn (which member answers, and what an error means), journal (each
// write once), lease (how long a lease can be trusted), queue (reading a queue, and waiting in it)
// and assign (which worker gets a partition).
//
// # Goroutines
//
// A session runs a goroutine only while it has something to write. A client that has sessions runs
// a few for all of them: to renew their leases, to watch the claims that they hold, and to follow
// the leader. [Client.Close] ends them and waits for them. A long wait for a lock starts one for
// its second watch, which ends with the wait.
package client
