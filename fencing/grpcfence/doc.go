// Package grpcfence fences gRPC services. Each call carries a sequencer, and a call whose
// holder has been overtaken is refused, even if it only reads.
//
// # The call
//
// The metadata "fencing-token" has the sequencer, "accounts/42#1234". [UnaryClient] and
// [StreamClient] set it from the call's context. [UnaryServer] and [StreamServer] read
// it, ask the fence, and put the sequencer into the handler's context, where the next
// client, or a database's fence, finds it. The server decides which lock guards a call;
// see [Guard].
//
// # Which use is safe
//
// With [InHandler], the handler passes its context on to the fence of its store, and commits
// before it returns. That is safe whatever pauses, times out or restarts, and with any number of replicas.
//
// With a memfence.Fence, a newer holder waits until older handlers have returned. That is safe
// only in one process, and only for work that has ended when its handler returns. For other work there is one
// rule: if the handler of a write returns Unknown, Unavailable, DeadlineExceeded or Canceled, panics, or calls
// memfence.MarkUncertain, newer holders are kept out for memfence.Config.Settle. An error without a
// status is Unknown. A refusal, even ErrUnavailable, does not count. Neither does the error of the handler's own
// stream, which is about its caller.
//
// # What changes for the handler
//
// Every method counts as a write, unless it has "option idempotency_level = NO_SIDE_EFFECTS".
// A memfence.Fence changes two things:
//
//   - A write is never cancelled, because its handler would return while its work goes on. Its context has no
//     deadline. To stop early, it watches memfence.StopRequested. A read is cancelled when its caller leaves or
//     a newer holder arrives. So a method that waits for its context must be a read, or it blocks all newer holders.
//     If a read that was cancelled for a newer holder returns no error, its answer may be incomplete, and becomes Aborted.
//   - After either of these events, a stream waits for its caller for one more second in all. Then Recv and Send
//     fail with Aborted, and their message must not be used again. So a paused holder does not block its successors.
//
// # The answer
//
// These answers prove that nothing was written. The fence makes them before the handler runs.
//
//	FailedPrecondition  STALE, NOT_HELD, WRONG_GUARD, NOT_ISSUED
//	InvalidArgument     MISSING, MALFORMED, INVALID_NAME
//	Unavailable         UNAVAILABLE: the fence could not be reached, or older work has not ended
//
// The second word is the reason in an ErrorInfo (google.rpc) with the domain "fencelock",
// among the status's details. For a stale token, its metadata has guard, token and
// highest. A missing sequencer is an InvalidArgument and not a FailedPrecondition,
// because no change in the server's state would make the call succeed. The client
// interceptors convert a status back to the original error, for a stale token a
// *fencing.StaleError. So does [FromStatus], and [ToStatus] does the reverse.
//
// Every other failure is ErrUncertain to the client interceptors: a status without such a
// reason, a deadline, a broken connection. If a handler returns a refusal that it has met on its
// way, the answer is Unknown with the reason OUTCOME_UNKNOWN, because it may have written before.
// Only methods that are declared to have no side effects pass such a refusal on.
//
// # Streams
//
// A stream is one piece of work behind one lock. It is checked when it opens, whether or not
// messages follow, and holds the guard until its handler returns. So [Guard] must name the lock
// from the method or the metadata. Recv fails for a message about the data of another lock.
//
// # Duplicates
//
// Proxies resend failed calls, and so does gRPC itself under a retry policy. A duplicate may
// arrive late, after the holder's next call. So the client interceptors give each call a
// unique name in the metadata "fencing-request", and the server's interceptors admit no
// write twice within ten minutes. A duplicate is answered as outcome unknown, once the work on
// the first call has ended. If you use an interceptor that retries calls, chain it after this package's.
//
// A server knows only the calls that it has seen itself. If a write is resent to another replica or across
// a restart, the first copy may have been applied although the second is refused. Turn such retries off,
// or store the call's name in the transaction that does the work, in a column with a unique index.
//
// # Limitations
//
// A call that the client has given up on can still arrive after the next one was
// answered. Take the lock again before you continue: the higher token keeps the old call
// out.
//
// A sequencer is not a credential: anyone who can call the service can send a higher
// token, unless the fence verifies it.
package grpcfence
