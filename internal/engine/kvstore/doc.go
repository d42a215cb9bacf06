// Package kvstore is the fenced key-value store: records in etcd that only the holder of a lock can read and write.
// It implements the interfaces of package [kv].
//
// # The path of a write
//
// A holder's [KV.Put] passes through these layers:
//
//	kvstore      Handles.write (write.go) builds the transaction, and the function commit (send.go) submits it
//	session      stays open until the write has an outcome
//	sessiontxn   batches it with the session's other writes, and adds the seal so that it is applied at most once
//	conn         sends it on the stream to a member, and sends a duplicate to another if the answer is late
//	the member   reads it from the stream (cluster/stream.go), and runs the interceptors in cluster/start.go,
//	             which check the member's state and the caller's rights, and merge concurrent transactions
//	etcd         commits it through Raft, evaluates the compares, and applies it
//
// Reads are in fence.go, and refusal.go explains a compare that has failed. The file commit.go is not on this path: it
// has [Commit], a write under the sequencers of several locks.
//
// # The compare on the claim does the fencing
//
// The first claim in a lock's queue stays first until it is deleted, and only then can
// the next client hold the lock. So every operation checks that its claim exists, in
// the same transaction that reads or writes:
//
//	If    CreateRevision(claim) = token
//	Then  the operations; for a write, Put fence = token
//	Else  Get fence, Get claim, Get the head of the queue
//
// Therefore the operations of different holders never overlap: once a newer holder has
// been granted the lock, an older one can neither write nor read. A handle's first operation
// also checks that no claim is ahead of its own. Reads need no entry in the Raft log.
//
// If the compare fails, the Else branch shows why. [fencing.StaleError] names the newer
// token, found in the queue or in the fence. [fencing.ErrNotHeld] means that there is
// none: the claim was released, broken, or ended with its session.
//
// # The fence key versions the records
//
// Every write also puts a key called the fence, which has the highest token that has written. That key is not what
// stops a former holder. Its value explains refusals, and its mod revision is a version of all records behind the lock,
// so a write can be made to depend on it.
// That one compare has four uses:
//
//   - [KV.PutIf] and [KV.DeleteIf] offer it to callers whose requests may be duplicated.
//   - A [Tx] commits only if nothing was written since it first read. An owned handle's Tx compares
//     the records that it has read instead, unless there are too many; see readset.go.
//   - [UpdateUnlocked] does the same without a claim, and checks that the queue is empty instead. If its first read
//     misses a fence, it tries the locks, and with them goes on as a holder's Tx.
//   - A delegated handle makes each of its writes depend on it.
//
// An update of several locks is the same transaction with the compares of all their [Handles]. Each of its reads
// also fetches all their fences, so that the update sees a consistent state even if it never commits.
//
// A delete puts the fence like any other write, so a full store refuses it. Only a purge makes room there.
//
// Once a lock has neither claims nor records, the members remove its fence. No token that
// was issued before can pass again, because its claim is gone.
//
// # Owned and delegated handles
//
// An owned handle ([NewOwned]) belongs to a lock that its client holds. It writes through the
// client's [session.Lifetime], which applies each write at most once.
//
// A delegated handle ([NewDelegated]) is for a service that was handed a sequencer. It has no
// session. Its first operation looks up the claim, so tokens that were never issued or never
// granted are refused. With m as the fence's revision, each write is:
//
//	If    CreateRevision(claim) = token, ModRevision(fence) = m
//	Then  the operations, Put fence, Put fence/…/writer, which adds m and a random name to its list
//
// At most one of the writes sent with the same m is applied, only once, and never after a later write by the
// holder. The name shows which one, even if a duplicate arrives before the original. If somebody else writes
// first, the handle retries with the new m. If no answer comes, the outcome is unknown
// ([fencing.ErrUncertain]), and the handle's next operation starts by changing m.
//
// [Commit] is the same write for the delegated handles of several locks. It compares every claim, and it compares
// and puts every fence. So a late duplicate fails after a write under any one of the locks, and a late write under
// one of them fails after the commit. Only the first lock's writer key is put. The commit is atomic, so that
// key shows whether it was applied, and 100 changes under 25 locks then fit into etcd's 128 operations.
//
// A commit's handles end with the call, so nothing here remembers one whose outcome is unknown. Its caller must not read
// under any of the locks until a repeated request has been answered, or one of the claims has ended. Otherwise it could
// read one account before the commit is applied, and the other after. test/faults/protocol/fence.pml checks these rules.
//
// # Updates from another process
//
// The HTTP API serves updates whose functions run in its callers. A [RemoteUpdate] performs one step of such an update, a
// read or the commit, with the transactions of an update in this process. Between the steps, the caller keeps a snapshot:
// the revisions of the first read and of each fence then. The fences' are compared with the store before anything depends on
// them. Later reads return the state at the first, so the caller's function never has to be interrupted by a conflict.
// Package remote sends the commit as a numbered request of the caller's session, which makes its outcome final.
//
// # Request IDs
//
// An update with a request ID ([Txs.Once]) first reads one more key, which lies beside the fence of one of its locks. If
// that exists, it has the outcome, and the function does not run. Otherwise the commit also puts that key, even if no record
// changes. Like a record, the key is written only together with its fence, so the compares that keep two updates apart also
// keep an ID from getting two outcomes. An update that finds the key writes nothing, so a repeat needs no lock,
// and the key's expiry needs no fence.
//
// # Writes that fail
//
// Only these answers prove that a write was not applied, and never will be:
//
//   - The write was not sent, because the lock is lost, the context has ended, or a preceding read failed.
//   - Its compares did not hold, and the session or the writer's key shows that no duplicate came first.
//   - The handle is owned, and the session's seal shows that the write was not applied, and no longer can be.
//   - Only one request was sent, and etcd refused it with an error that is raised before any change,
//     such as a missing permission or a request that is too large. Permissions can change between a proxy's
//     duplicates, so after a denial the writer's key must also show that none came first. One that a proxy
//     delays until the right is back can still be applied, since a denied user cannot put a barrier.
//
// Everything else is [fencing.ErrUncertain]: a timeout, an error from a proxy, the refusal of one duplicate
// among several, and a full store, because etcd applies the write that fills it.
//
// # Limitations
//
// If others write continuously, a service that is far from the cluster may find that m has changed on every
// attempt. It then gets [kv.ErrConflict] after the request timeout.
package kvstore
