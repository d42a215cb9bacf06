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
// # When the work has ended
//
// The fence takes the handler's return for the end of its work. A cancelled call to a database
// or another service returns while its work goes on, so the handler's context is never cancelled
// while it runs: not for a newer holder, not when the caller hangs up, and not at the caller's
// deadline. Do not set a time-out inside the handler, because the fence cannot see it. Recv and
// Send still fail when the caller has gone: the handler must then wait for whatever it has
// started elsewhere, before it returns.
//
// An open stream blocks newer holders, even if it is idle. A handler that serves a long stream
// should return when memfence.Overtaken says so, which also ends a Recv or Send that waits in
// another goroutine. Set the server's keepalive parameters, so that the streams of a stopped
// caller end.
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
