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
// Proxies resend failed calls, and so does gRPC itself under a retry policy. A duplicate may
// arrive late, after the holder's next call. So the client interceptors give each call a
// unique name in the metadata "fencing-request", and the server's interceptors admit no
// call twice within ten minutes. A duplicate is answered as outcome unknown, once the work on
// the first call has ended: read before you repeat it.
// Declare methods that only read with "option idempotency_level = NO_SIDE_EFFECTS", and
// they may be repeated. So may calls without a name.
// If you use an interceptor that retries calls, chain it after this package's.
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
// They are proof about the copy of the call that they answer, and about earlier copies that the same
// process has seen. If a proxy or a retry policy resends a write to another replica or across a restart,
// the first copy may have been applied although the second is refused: do not let them resend writes.
//
// Every other failure is ErrUncertain to the client interceptors: a status without such a
// reason, a deadline, a broken connection. If a handler returns a refusal that it has met on its
// way, the answer is Unknown with the reason OUTCOME_UNKNOWN, because it may have written before.
// Only methods that are declared to have no side effects pass such a refusal on.
//
// Commit in the handler, and not in an interceptor around this package's: a transaction that is still
// open when the handler returns can yet fail, or be evicted.
//
// # Streams
//
// A stream is one piece of work behind one lock. It is checked when it opens, whether or not
// messages follow, and holds the guard until its handler returns. So [Guard] must name the lock
// from the method or the metadata. Recv fails for a message about the data of another lock.
//
// # When the work has ended
//
// This section is about memfence. InHandler and unguarded calls leave the context as it is.
//
// The fence takes the handler's return for the end of its work. A cancelled call to a database
// or another service returns while its work goes on, so the context of a write has no deadline, and
// is never cancelled while its handler runs. A write that can stop early watches
// memfence.StopRequested, which fires for a newer holder and when the caller has left. The context
// of a method without side effects is cancelled in both cases. A method that waits for its context
// to end must be declared as one, or it blocks all newer holders.
//
// From then on, a stream waits for its caller for one more second in all. After that, Recv and Send
// fail with Aborted, and their message must not be used again. So a holder that is paused in the
// middle of a stream does not block its successors. When Recv or Send fails, the handler must wait
// for whatever it has started elsewhere, before it returns.
//
// If the handler of a write does not know how its work has ended, it says so, and the guard stays
// closed to newer holders for memfence.Config.Settle, 30 s by default. These say so:
//
//   - Unavailable, DeadlineExceeded or Canceled, unless that is a refusal or the error of its own stream;
//   - fencing.ErrUncertain, or any error without a status, except a fence's refusal and a database's
//     verdict: sql.ErrNoRows, or an SQLSTATE for bad data, a constraint, a serialization failure or a deadlock;
//   - a panic;
//   - a call of memfence.MarkUncertain.
//
// A handler that knows that its work has ended returns another status.
//
// The fence does not watch the handler. If that gives up on a backend and returns such a status,
// or if the backend outlasts the settling time, the old write can still land last.
//
// # Limitations
//
// The interceptors do not fence what is behind the handler: it may pause, and write to a
// database much later. Only a fence inside that database stops it, and only such a fence
// survives restarts and works for several replicas of the service. If duplicates of a call
// can reach another replica, store the call's name in the transaction that does the work,
// in a column with a unique index.
//
// A call that the client has given up on can still arrive after the next one was
// answered. Take the lock again before you continue: the higher token keeps the old call
// out.
//
// A sequencer is not a credential: anyone who can call the service can send a higher
// token, unless the fence verifies it.
package grpcfence
