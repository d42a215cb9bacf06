// Package kv is the fenced key-value layer: data in etcd that only the holder of a lock
// can read and write.
//
// # A live claim is the fence
//
// The first claim in a lock's queue stays first until it is deleted, and only then can
// the next client hold the lock. So every operation compares that its claim exists, in
// the same transaction that reads or writes:
//
//	If    CreateRevision(claim) = token
//	Then  the operations
//	Else  Get fence, Get claim, Get the head of the queue
//
// Therefore the operations of different holders never overlap: once a newer holder has
// been granted the lock, an older one can neither write nor read. Reads are read-only
// transactions, which need no entry in the Raft log.
//
// If the compare fails, the Else branch shows why. [fencing.StaleError] names the newer
// token, found in the queue or in the fence. [fencing.ErrNotHeld] means that there is
// none: the claim was released, broken, or ended with its session.
//
// The fence itself is a key with the highest token that has written. Every write puts it.
// When a claim that holds the lock is broken, the fence refuses its token, too.
//
// Once a lock has neither claims nor records, the members remove its fence. No token that
// was issued before can pass again, because its claim is gone; it gets ErrNotHeld.
//
// # Two kinds of handles
//
// A live handle ([Live]) belongs to a lock that its client holds. Its first operation also
// compares that no live claim is ahead, in case the client is wrong about that. It writes
// through the journal of its session, which applies each write at most once, and none after
// the session's lease has ended.
//
// A bare handle ([New]) is for a service that was handed a sequencer, for example in a
// request. It has no session. Its first operation finds the claim and compares that no
// live claim is ahead of it, so tokens that were never issued or never granted are
// refused. Each write compares the fence's mod revision m, and changes it:
//
//	If    CreateRevision(claim) = token, ModRevision(fence) = m
//	Then  Put fence, Put fence/…/writer = m and a random name, the operations
//
// So at most one of the writes sent with the same m is applied, and only once. The name
// shows which one, even if a proxy's copy arrives before the original. The key keeps the
// names of some earlier writes, too, so that nobody has to look them up in the history. The holder's
// writes change m, too, so a late write of the service is never applied after a later
// write of the holder. If no answer comes at all, the outcome is unknown
// ([fencing.ErrUncertain]), and the handle's next operation changes m first.
//
// A service that is far from the cluster may find m changed each time, because others write
// without a break. After a while, it asks them to pause for half a second, by means of the
// key fence/…/turn.
//
// # Limitations
//
// [Peek] and etcd's own client read without the fence. Permissions in etcd can keep users
// away from other guards, but do not protect a guard from its own users.
package kv
