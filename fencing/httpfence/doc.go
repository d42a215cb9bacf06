// Package httpfence fences HTTP services. Each request carries a sequencer, and a request
// whose holder has been overtaken is refused, whatever its method. Reads count: a GET
// raises the fence just like a PUT.
//
// # The request
//
// The header Fencing-Token has the sequencer, "accounts/42#1234". [Transport] sets it
// from the request's context. [Handler] reads it and puts the sequencer into the
// handler's context, where the client of the next service, or a database's fence, finds
// it:
//
//	Lock.Bind ─▶ Transport ──Fencing-Token──▶ Handler ─▶ fence ─▶ handler ─▶ sqlfence
//
// # Which use is safe
//
// With [InHandler], the handler passes its context on to the fence of its store, and commits
// before it answers. That is safe whatever pauses, times out or restarts, and with any number of replicas.
//
// With a memfence.Fence, a newer holder waits until older handlers have returned. That is safe
// only in one process, and only for work that has ended when its handler returns. For other work
// there is one rule: if the handler of a write answers 502, 503 or 504, panics, or calls
// memfence.MarkUncertain, newer holders are kept out for memfence.Config.Settle.
// So let the Handler see the final status, and put time-outs and recovery middleware around it.
//
// # What changes for the handler
//
// The handler's writer has the methods of the server's, and nothing is buffered. Its request is a
// shallow copy, whose pattern and parsed forms are copied back. Every answer has "Cache-Control: no-store",
// because a cache would answer a read without raising the fence. A memfence.Fence changes two more things:
//
//   - A write is never cancelled, because its handler would return while its work goes on. Its context has no
//     deadline, and the headers Grpc-Timeout and Connect-Timeout-Ms are removed. To stop early, it watches
//     memfence.StopRequested. A read (GET, HEAD, OPTIONS) is cancelled when its caller leaves or a newer holder arrives.
//     If a read that was cancelled for a newer holder ends as a success, its answer may be incomplete, and is aborted.
//   - After either of these events, the handler waits for its caller for one more second in all. Then reading
//     the body and writing the answer fail, and the answer is aborted. So a paused holder does
//     not block its successors, unless the handler has hijacked the connection.
//
// # The answer
//
// These answers prove that nothing was written, if they are problem documents (RFC 9457) of
// this package, without the header Fencing-Admitted. The fence makes them before the handler runs.
//
//	428  no sequencer                        ErrMissing
//	400  malformed, or several that differ   ErrMalformed, ErrInvalidName
//	403  of another lock, or never issued    ErrWrongGuard, ErrNotIssued
//	409  stale, or not held                  *StaleError, ErrNotHeld
//	503  the fence could not be reached,     ErrUnavailable
//	     or older work has not ended
//
// Every other failure is ErrUncertain: no answer, the status of a proxy, a refusal after a
// write's handler has redirected the caller, and any error of a handler, even a stale token
// that it has met on its way. So is a write that a redirect has dropped or turned into a GET, even
// a 303. Only GET, HEAD and OPTIONS, which must not write, get their
// handler's refusal as it is. [Error] and [Transport] apply this rule.
// http.Client replaces the error when its own Timeout expires, so use a context's deadline.
//
// Each refusal has its own problem type. Tokens are strings, because they may exceed 2^53. The
// answer to a refused HEAD has no body, so only its status is known.
//
// # Duplicates
//
// Some proxies resend a request that got no answer, as Istio does by default, and a duplicate
// may arrive late, after the holder's next write. So Transport gives each request a
// unique name in the header Fencing-Request, and a Handler admits no write twice within
// ten minutes. It answers a duplicate as outcome unknown, once the work on the first request
// has ended. A duplicate of a request that was refused is refused as well.
// If your client repeats unanswered requests itself, around the Transport, set the header to the
// same text in each attempt. After a refusal, such as a 503, use a new name.
//
// A Handler knows only the requests that it has seen itself. If a proxy resends a write to another replica or
// across a restart, the first copy may have been applied although the second is refused. Turn such retries off,
// or store the request's name in the transaction that does the work, as the example "Replicas" does.
//
// # Limitations
//
// A request that the client has given up on can still arrive after the next one was
// answered. Take the lock again before you continue: the higher token keeps the old
// request out.
//
// A sequencer is not a credential: anyone who can send a request can send a higher token,
// unless the fence verifies it.
package httpfence
