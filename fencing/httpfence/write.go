package httpfence

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// admittedHeader is set on the answer to a write whose handler has run, so that nothing in
// that answer is taken for a refusal.
const admittedHeader = "Fencing-Admitted"

// settleTime is how long a guard stays closed after a handler has lost touch with its backend.
// It is an estimate, since nobody can tell the fence when that backend has finished.
const settleTime = 30 * time.Second

// serveWrite passes an admitted request that may write to next, and calls leave when its work
// has ended.
func serveWrite(w http.ResponseWriter, r *http.Request, next http.Handler, leave func()) {
	answer := &writeAnswer{ResponseWriter: w}
	defer func() {
		if answer.lostBackend() {
			time.AfterFunc(settleTime, leave)
		} else {
			leave()
		}
	}()
	w.Header().Set(admittedHeader, "true")
	next.ServeHTTP(answer, r.WithContext(answer.watchBackend(r.Context())))
	answer.complete = true
}

// writeAnswer is the answer to an admitted write. It also knows whether the handler has passed
// the work on to a backend, as a proxy does.
type writeAnswer struct {
	http.ResponseWriter
	status   int
	complete bool // the handler has returned, and not panicked as a proxy does in the middle of an answer

	forwarded  atomic.Bool // the handler has sent an HTTP request with its context
	unanswered atomic.Bool // the last such request has no answer yet
}

func (a *writeAnswer) watchBackend(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) {
			a.forwarded.Store(true)
			a.unanswered.Store(true)
		},
		GotFirstResponseByte: func() { a.unanswered.Store(false) },
	})
}

// lostBackend reports whether a backend may still be working although the handler has ended.
func (a *writeAnswer) lostBackend() bool {
	gaveUp := a.status == http.StatusBadGateway || a.status == http.StatusGatewayTimeout
	return a.forwarded.Load() && (a.unanswered.Load() || gaveUp || !a.complete)
}

// WriteHeader sets admittedHeader again, because a proxy clears the header after a 1xx answer.
func (a *writeAnswer) WriteHeader(status int) {
	a.status = status
	a.Header().Set(admittedHeader, "true")
	a.ResponseWriter.WriteHeader(status)
}

// Write does not tell a proxy that the caller has gone. The proxy would hang up on its backend,
// instead of reading the answer up to the end of the work.
func (a *writeAnswer) Write(p []byte) (int, error) {
	n, err := a.ResponseWriter.Write(p)
	if err != nil && a.forwarded.Load() {
		return len(p), nil
	}
	return n, err
}

// Unwrap is for http.ResponseController. Flush and Hijack are for handlers that use type assertions.
func (a *writeAnswer) Unwrap() http.ResponseWriter { return a.ResponseWriter }

func (a *writeAnswer) Flush() { _ = a.FlushError() }

func (a *writeAnswer) FlushError() error { return http.NewResponseController(a.ResponseWriter).Flush() }

func (a *writeAnswer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(a.ResponseWriter).Hijack()
}
