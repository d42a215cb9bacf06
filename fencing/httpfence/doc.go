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
// The server decides which lock guards a request: the guard function derives it from the
// route or the row, never from the header.
//
// Some proxies resend a request that got no answer, as Istio does by default, and a duplicate
// may arrive late, after the holder's next write. So Transport gives each request a
// unique name in the header Fencing-Request, and a Handler admits no request twice within
// ten minutes. It answers a duplicate as outcome unknown, once the work on the first request
// has ended: read before you repeat it. A duplicate of a request that was refused is refused
// as well. GET, HEAD and OPTIONS may be repeated, and so may requests without a name.
// If your client repeats unanswered requests itself, around the Transport, set the header to the
// same text in each attempt. After a refusal, such as a 503, use a new name.
//
// A cache would answer a read without raising the fence. So every answer of a Handler has
// "Cache-Control: no-store", whatever its handler says, and Transport asks caches not to answer.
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
// They are proof about the copy of the request that they answer, and about earlier copies that the
// same process has seen. If a proxy resends a write to another replica or across a restart, the
// first copy may have been applied although the second is refused: do not let proxies resend writes.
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
// # Where the fence is
//
//   - In the process: package memfence holds the guard while the handler runs. A newer
//     token waits until older handlers have returned; handlers with the same token run
//     concurrently.
//   - In the handler: [InHandler] admits every sequencer of the right lock. The handler
//     passes it to its database's fence, inside its transaction, and answers errors
//     with [WriteError]. Commit in the handler, before answering, and not in middleware: a transaction
//     that is still open can yet fail, or be evicted.
//
// A Handler only knows the requests that its own process has admitted. If duplicates can
// reach another replica of the service, store the request's name in the transaction that
// does the work, in a column with a unique index, as the example "Replicas" does.
//
// # When the work has ended
//
// This section is about memfence. InHandler holds no guard, and leaves the context as it is.
//
// The fence takes the handler's return for the end of its work. A cancelled proxy or
// http.TimeoutHandler returns while the work goes on, so the context of a write is never
// cancelled while its handler runs. A write that can stop early watches memfence.StopRequested,
// which fires for a newer holder and when the caller hangs up. One that waits for its context
// instead blocks all newer holders. The context of a read is cancelled in both cases.
//
// From then on, the handler waits for its caller for one more second in all. After that, reading
// the body and writing the answer fail, and the answer is aborted. So a holder that is paused in the
// middle of a request does not block its successors, unless the handler has hijacked the connection.
//
// If the handler of a write does not know how its work has ended, it says so, and the guard stays
// closed to newer holders for memfence.Config.Settle, 30 s by default. These say so:
//
//   - the status 502, 503 or 504, as from httputil.ReverseProxy or http.TimeoutHandler;
//   - any error passed to [WriteError], except a fence's refusal, a backend's 4xx status, and a database's
//     verdict: sql.ErrNoRows, or an SQLSTATE for bad data, a constraint, a serialization failure or a deadlock;
//   - a panic, which is how ReverseProxy gives up in the middle of an answer;
//   - a call of memfence.MarkUncertain.
//
// A handler that knows that its work has ended answers with a status of its own.
//
// The answer to a write is withheld until the handler returns, flushes, or has written 1 MiB, so that
// a failure can still keep it from becoming a success.
//
// The fence does not watch the handler. If that gives up on a backend and answers 500 itself,
// or if the backend outlasts the settling time, the old write can still
// land last. So put time-outs around the Handler, and pass a backend's answer through [Error].
// net/http hides a broken connection when it resends a request with an Idempotency-Key, so forward
// such requests with DisableKeepAlives, as examples/proxy does.
//
// # Limitations
//
// The middleware does not fence what is behind the handler. A handler that was admitted
// and then pauses may write to a database much later. Only a fence inside that database
// stops it, and only such a fence survives restarts and works for several replicas of the
// service. Work that a handler leaves to goroutines is not fenced.
//
// A request that the client has given up on can still arrive after the next one was
// answered. Take the lock again before you continue: the higher token keeps the old
// request out.
//
// A sequencer is not a credential: anyone who can send a request can send a higher token,
// unless the fence verifies it.
package httpfence
