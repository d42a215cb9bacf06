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
//	Do              run a function under a lock, with a fencing token; the usual call
//	Lock, TryLock   take a lock that you release yourself, with Unlock
//	Acquire         the same with options: shared, several together, labels, a value
//	Update          read and change records behind a lock: safe, and the fastest way
//	UpdateAll       the same for several locks in one commit, as in a transfer
//	Semaphore       allow as many holders as its limit; they get no tokens
//	Inspect, List   see who holds a lock and who waits for it
//	Break           take a lock away from its holder
//
// All these locks end with the process that holds them. Package hold has locks that outlast it.
// Package recipe has scheduled jobs, elections, partitions and pools, and package history says who
// held a lock in the past.
//
// # Sessions, claims, locks
//
// A [Session] is a lease in the cluster, its renewals, and a local deadline. A client
// opens a session when it first needs one, and replaces it when it is lost. A claim is an
// entry in a lock's queue: a key that is attached to the session's lease. Its create
// revision never changes, and is the fencing token. The oldest claim in a queue holds the
// lock, and a [Lock] stands for a claim that holds.
//
//	              enqueue                    the claim ahead ends
//	Lock(ctx) ───────────────▶ waiting ──────────────────────────▶ held ──▶ Unlock ──▶ ended
//	    │    no claim ahead ──────│──────────────────────────────▶  │                (ErrNotHeld)
//	    │                         │ ctx ends: claim removed         │
//	    ▼                         ▼                                 ▼
//	ctx's error,        ctx's error, ErrLocked          lease or claim gone, or the deadline
//	ErrUnavailable      claim broken: ErrLost           has passed: ended (ErrLost)
//
// A Lock that has ended stays ended. Locking again returns a new one, with a higher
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
//   - A lock's tokens rise in the order in which it is acquired.
//   - As long as clocks run at about the same rate, a holder learns that it has lost the
//     lock before anyone else can get it. It notices within a second that its claim was
//     broken or deleted, or within a third of its TTL if its member hangs at that time.
//   - Behind a fence (see [Lock.KV] and package fencing), an acknowledged write is never
//     lost to an older holder, no matter what pauses, dies or is cut off.
//   - Each write is applied once or not at all, no matter what is lost, late or repeated
//     on the way. [ErrUncertain] means that the client does not know which.
//   - Claims are served first come, first served. Goroutines of one session that want the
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
// # Goroutines
//
// A session runs a goroutine only while it has something to write. A client that has sessions runs
// a few for all of them: to renew their leases, to watch the claims that they hold, and to follow
// the leader. [Client.Close] ends them and waits for them. A long wait for a lock starts one for
// its second watch, which ends with the wait.
package client
