// Package keys defines where everything is stored in etcd.
// This is the wire format that fencelock shares with clients in other languages and with
// etcd's own lock recipe.
//
// Under a namespace, "fencelock/" by default:
//
//	lock/<name>/@/<lease ID in lowercase hex>-<n>   a claim in the lock's queue
//	lock/<name>/@seal/<lease>/…                     a session's seal, which lets each write be applied only once
//	lock/<prefix>sessions/@seal/<lease>/…           the user and the request numbers of a remote session
//	lock/<name>/@broken/<token>                     who has broken that claim, and why; for an hour
//	semaphore/<name>/@broken/<token>                the same for a permit
//	semaphore/<name>/@/<lease>-<n>                  a claim on a semaphore
//	semaphore/<name>/@seal/<lease>/…                a seal, if the session's first claim was on a semaphore
//	semaphore/<name>/@limit                         the semaphore's number of permits, in decimal
//	fence/<name>                                    the highest token that has written
//	fence/<name>/@/refused                          the token whose write was refused last
//	fence/<name>/@/writer                           the latest writes by services with a sequencer
//	fence/<name>/@/request/<id>                     the outcome of the update with this request ID
//	kv/<name>/@/<key>                               the user's data behind the fence
//	kv/<name>/@/@run                                the last run, if the lock is that of a scheduled job
//
// Two keys are outside of all namespaces: see [AuditKey] and [AgesKey].
//
// No name contains the segment "@", so it separates lock "a" from lock "a/b", and the
// range of one queue never includes another. The same goes for "@seal" and "@broken".
//
// Stored keys and values are input: any user may have written them, with any tool. Each has
// one parser, in this package, which validates it. Members write the authenticated user into
// claims and seals: see [Stamp].
//
// The queue is the one that etcd's concurrency.Mutex uses with the prefix
// "fencelock/lock/<name>/@": clients of both wait in the same queue.
package keys
