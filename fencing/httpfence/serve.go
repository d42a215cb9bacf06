package httpfence

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/fencing/internal/work"
)

// admittedHeader is set on the answer to a write whose handler has run, so that nothing in
// that answer is taken for a refusal.
const admittedHeader = "Fencing-Admitted"

// stillWorking is the value of admittedHeader with which WriteError tells serve that the work may go on.
// After output has begun, middleware in between may drop a second status, but it still shares the header.
const stillWorking = "still-working"

// maxTransfer limits one read from the caller, or one write to it. They use buffers of their
// own, because they may outlast the handler's call.
const maxTransfer = 64 << 10

// maxWithheld limits how much of the answer to a write is withheld while its handler runs. Until
// the handler has returned, its transaction may fail, and a status that has left cannot be recalled.
const maxWithheld = 1 << 20

// serve passes an admitted request to next, and calls leave when next has returned.
func serve(w http.ResponseWriter, r *http.Request, next http.Handler, leave func()) {
	caller := work.NewCaller(r.Context())
	answer := &answerWriter{ResponseWriter: w, caller: caller, mayWrite: !onlyReads(r), withholding: !onlyReads(r)}
	if r.Body != nil && r.Body != http.NoBody {
		r.Body = &requestBody{body: r.Body, caller: caller}
	}
	returned := false // it stays false after a panic, which is how a proxy gives up in the middle of an answer
	defer func() {
		gaveUp := answer.gaveUp || w.Header().Get(admittedHeader) == stillWorking
		if answer.mayWrite && (gaveUp || !returned) {
			work.From(r.Context()).MarkUncertain()
		}
		leave()
		if caller.CutOff() {
			hangUp(w, caller)
		}
		falseSuccess := answer.status < http.StatusBadRequest && answer.mayWrite && (answer.failed || gaveUp)
		if returned && (caller.CutOff() || falseSuccess) {
			panic(http.ErrAbortHandler) // or net/http would complete the answer, perhaps as a success
		}
		if returned && len(answer.withheld) > 0 {
			_, _ = w.Write(answer.withheld) // the guard is free, so the caller may take its time
		}
	}()
	answer.setHeaders()
	next.ServeHTTP(answer, r)
	returned = true
	if answer.status == 0 {
		answer.setHeaders()
	}
}

// hangUp ends the reads and writes that still wait for a caller that was cut off. If middleware
// hides the deadlines, they last as long as the connection, but the guard is already free.
func hangUp(w http.ResponseWriter, caller *work.Caller) {
	control := http.NewResponseController(w)
	past := time.Unix(1, 0)
	_ = control.SetReadDeadline(past)
	_ = control.SetWriteDeadline(past)
	caller.Wait()
}

// requestBody is the body of an admitted request.
type requestBody struct {
	body   io.ReadCloser
	caller *work.Caller
	buffer []byte
}

func (b *requestBody) Read(p []byte) (int, error) {
	size := min(len(p), maxTransfer)
	if len(b.buffer) < size {
		b.buffer = make([]byte, size)
	}
	buffer := b.buffer[:size]
	var n int
	err := b.caller.Do(func() (err error) {
		n, err = b.body.Read(buffer)
		return err
	})
	if err == work.ErrCutOff {
		return 0, err
	}
	return copy(p, buffer[:n]), err
}

// Close can block, too, because net/http reads the rest of the body.
func (b *requestBody) Close() error { return b.caller.Do(b.body.Close) }

// answerWriter is the answer to an admitted request.
type answerWriter struct {
	http.ResponseWriter
	caller   *work.Caller
	mayWrite bool
	status   int  // 0 until the handler has chosen a final one
	failed   bool // whether it has named the status of a failure, even too late
	gaveUp   bool // whether that was 502, 503 or 504

	withholding bool // whether output is still collected in withheld
	withheld    []byte
}

// setHeaders overrides the handler's headers. A cache that answers a read would keep it from
// raising the fence, and give the holder an old value.
func (a *answerWriter) setHeaders() {
	header := a.Header()
	header.Set("Cache-Control", "no-store")
	for _, name := range []string{"Expires", "Surrogate-Control", "CDN-Cache-Control", "X-Accel-Expires"} {
		header.Del(name) // some caches prefer these to Cache-Control
	}
	if a.mayWrite {
		header.Set(admittedHeader, "true")
	}
}

func (a *answerWriter) WriteHeader(status int) {
	a.failed = a.failed || status >= http.StatusBadRequest
	a.gaveUp = a.gaveUp || status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout
	a.begin(status)
	if !a.caller.CutOff() {
		a.ResponseWriter.WriteHeader(status)
	}
}

// begin is called before anything that may send the header.
func (a *answerWriter) begin(status int) {
	if a.status == 0 && status >= http.StatusOK {
		a.status = status
		a.setHeaders()
	}
}

func (a *answerWriter) Write(p []byte) (int, error) {
	if a.withholding && len(a.withheld)+len(p) <= maxWithheld && !a.caller.CutOff() {
		if a.status == 0 {
			a.WriteHeader(http.StatusOK)
		}
		a.withheld = append(a.withheld, p...)
		return len(p), nil
	}
	a.begin(http.StatusOK)
	if err := a.stopWithholding(); err != nil {
		return 0, err
	}
	return a.send(p)
}

// stopWithholding sends what was withheld so far.
func (a *answerWriter) stopWithholding() error {
	withheld := a.withheld
	a.withholding, a.withheld = false, nil
	if len(withheld) == 0 {
		return nil
	}
	_, err := a.send(withheld)
	return err
}

func (a *answerWriter) send(p []byte) (written int, err error) {
	for {
		part := bytes.Clone(p[written:min(len(p), written+maxTransfer)])
		var n int
		err := a.caller.Do(func() (err error) {
			n, err = a.ResponseWriter.Write(part)
			return err
		})
		if err == work.ErrCutOff {
			return written, err
		}
		written += n
		if err != nil || written == len(p) {
			return written, err
		}
	}
}

// Unwrap is for http.ResponseController. Flush and Hijack are for handlers that use type assertions.
func (a *answerWriter) Unwrap() http.ResponseWriter { return a.ResponseWriter }

func (a *answerWriter) Flush() { _ = a.FlushError() }

func (a *answerWriter) FlushError() error {
	a.begin(http.StatusOK)
	if err := a.stopWithholding(); err != nil {
		return err
	}
	return a.caller.Do(http.NewResponseController(a.ResponseWriter).Flush)
}

func (a *answerWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if a.caller.CutOff() {
		return nil, nil, work.ErrCutOff
	}
	if err := a.stopWithholding(); err != nil {
		return nil, nil, err
	}
	return http.NewResponseController(a.ResponseWriter).Hijack()
}
