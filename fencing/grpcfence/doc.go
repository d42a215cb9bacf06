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
// the first call, or on a stream's first message, has ended: read before you repeat it.
// Declare methods that only read with "option idempotency_level = NO_SIDE_EFFECTS", and
// they may be repeated. So may calls without a name.
// If you use an interceptor that retries calls, chain it after this package's.
//
// # The answer
//
//	FailedPrecondition  STALE, NOT_HELD, WRONG_GUARD, NOT_ISSUED
//	InvalidArgument     MISSING, MALFORMED, INVALID_NAME
//	Unavailable         UNAVAILABLE: the fence could not be reached; the handler has not run
//	Unknown             OUTCOME_UNKNOWN, from the handler
//
// The second word is the reason in an ErrorInfo (google.rpc) with the domain "fencelock",
// among the status's details. For a stale token, its metadata has guard, token and
// highest. A missing sequencer is an InvalidArgument and not a FailedPrecondition,
// because no change in the server's state would make the call succeed. The client
// interceptors convert a status back to the original error, for a stale token a
// *fencing.StaleError. So does [FromStatus], and [ToStatus] does the reverse. Errors of
// package fencing that a handler returns are converted in the same way.
//
// # Streams
//
// A stream has one sequencer, sent when it is opened, which is checked at every message.
// The guard is held, as a fence in memory holds it, from when the handler receives a
// message until it asks for the next one or returns:
//
//	Recv ─▶ enter ── handler works, sends ── Recv ─▶ leave … next message … enter ──
//	              └─ a newer holder waits: the stream's context is cancelled
//
// If a stream has been overtaken, its next message does not reach the handler; Recv
// returns the refusal. Send still sends its message, since the work it reports is done,
// and then returns the refusal if a newer holder waits. In both cases the handler has to
// return, and the stream ends as stale. While the handler waits in Recv, the guard is
// free, and an idle stream learns about a newer holder with its next message. If a
// handler receives in one goroutine and works in another, the guard is not held in
// between; such handlers need a fence of their own, see [InHandler].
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
