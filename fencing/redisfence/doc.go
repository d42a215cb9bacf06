// Package redisfence fences data in Redis: a holder that has been overtaken can neither
// read nor write it.
//
//	handle, err := fence.Open(ctx, "accounts/42")   // with the sequencer in ctx
//	err = handle.Set(ctx, "balance", []byte("90"), 0)
//
// It works with any client library that can run a script ([Eval]); the examples use
// go-redis and rueidis.
//
// # How it works
//
//	fencelock:{accounts/42}            the fence: the highest admitted token, a version, a count of writes
//	fencelock:{accounts/42}/balance    data
//	fencelock:{accounts/42}#…          the last writes, remembered for a minute
//
// One Lua script checks the token, raises the fence and performs the operation, and Redis
// runs nothing else in the meantime. The braces keep all keys of a guard in the same hash
// slot of a cluster. The fence is a separate key that does not expire, so data may be
// deleted or expire. The fence does not watch the data: other programs may pop from a list
// that the holder fills, for example.
//
// # Writes that fail
//
// Only these answers prove that a write was not applied, and never will be:
//
//   - It was not sent, its script does not compile, or the maxmemory-policy is unknown or not supported.
//   - The script has checked for an earlier attempt, and reports that the fence is higher, has
//     reverted or is damaged, or that the token must be verified first.
//   - The command behind Set, Delete or CompareAndSet has failed, and Redis has recorded
//     that for the request's duplicates.
//
// Everything else is [fencing.ErrUncertain]. No other error from Eval is proof: twemproxy returns
// "ERR Connection timed out" for a command that is still running, and Redis, or a replica, may have
// refused only the second attempt. An error from your own script is not proof either, since the
// script may already have written something.
//
// # A full Redis
//
// A full Redis refuses any command that would store data, with an OOM error. The current holder and
// later ones can still read and delete, because an existing fence is updated even above the memory
// limit. A guard that has no fence yet cannot be used until there is room.
//
// Use maxmemory-policy noeviction. The volatile-… policies keep the fences, but can evict the records of recent
// writes, so a duplicate may be mistaken for a new write if another write has come in between. The allkeys-… policies
// evict fences, and are not supported: no fence is raised if INFO shows such a policy and a maxmemory limit.
// Nor is one raised if INFO is forbidden, as by the ACL rule -@dangerous, or does not show the policy. Allow the user
// +info, or set [Config.AssumeNoEviction].
//
// # Writes without an answer
//
// An abandoned write can still sit in a buffer somewhere, and reach Redis after the holder's next
// write was acknowledged on another connection. So requests carry the fence's version, and after a
// [fencing.ErrUncertain] the holder's next operation changes the version first: any write still in
// flight is refused from then on. A Fence only knows about writes that its own handles have
// abandoned. In another process with the same token, wait for a minute after such an error, or take
// the lock again.
//
// A write that finds a different version is retried with backoff. After ten seconds of retries, it
// fails with [fencing.ErrUnavailable].
//
// # Requests that are sent twice
//
// Client libraries and proxies resend a request if they get no answer; go-redis's
// ClusterClient does so whatever MaxRetries says. So writes are numbered, and Redis
// remembers the last ones. A duplicate changes nothing, however late it arrives, and gets the
// same answer as the first request, even if a newer holder has come since. If Redis no
// longer has that answer, because it was a list or a text of more than 1000 bytes or is
// more than half a minute old, the result is [fencing.ErrUncertain]: the write was
// applied at most once. Read before you repeat it.
//
// # What Redis does not guarantee
//
// A fence is as durable as its Redis, which can lose it in these ways:
//
//   - Replication is asynchronous: a replica that takes over may lack the last writes,
//     and the fence with them. WAIT makes that less likely, but does not prevent it.
//   - Without appendonly, or with appendfsync everysec, a crash loses the last seconds.
//     appendfsync always loses nothing that was acknowledged.
//   - FLUSHDB, a program that deletes the key or makes it expire, an old backup.
//
// While a cluster moves a guard's keys from one node to another, it answers TRYAGAIN, and
// operations fail until all keys have moved.
//
// A replica refuses every operation, including reads (READONLY), unless it was made
// writable with replica-read-only no. A master that was cut off and does not know that
// another has taken over looks just like the current one. min-replicas-to-write makes it
// refuse writes, and with them a holder's first operation.
//
// The holder detects a loss at its next operation. The fence counts writes, and a [Fence] remembers
// the count that each holder has seen, across all its handles. A holder that finds a lower count
// gets [fencing.ErrFenceLost] from then on. Until then, a holder that was overtaken may be admitted
// again, if Verify is not set or if the fence has reverted to that holder's token.
//
// A loss goes unnoticed if it affects only data or an earlier holder's writes, or if writes with
// the same token, through another Fence or already in flight, restore the count before the holder's
// next operation. The process may also forget a holder once 50,000 others have used its fences
// since that holder's last operation. If you cannot accept that, use sqlfence or fencing/kv.
//
// # Tokens that were never issued
//
// Without Config.Verify, a number that no lock service has issued is admitted like any
// other, and then locks out every later holder. [Fence.Repair] fixes that. So does this
// command, with the current holder's token, which "fencelock inspect" shows:
//
//	redis-cli SET 'fencelock:{accounts/42}' '1234 0'
//
// Fences are never removed: a guard without a fence admits any token, and there is no way to tell
// whether an older holder still exists. A fence takes about two hundred bytes.
package redisfence
