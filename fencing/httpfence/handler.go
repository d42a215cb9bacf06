package httpfence

import (
	"context"
	"fmt"
	"net/http"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/dedup"
	"github.com/fencelock/fencelock/fencing/internal/work"
)

// Header is the request header that carries the sequencer.
const Header = "Fencing-Token"

// RequestHeader is the request header that distinguishes a request from its duplicates: a
// unique text that [Transport] sets.
const RequestHeader = "Fencing-Request"

// Fence admits work behind a guard. *memfence.Fence and [InHandler] implement it.
type Fence interface {
	// Enter admits work under seq behind guard, or returns why it does not. The work must
	// run with held, and call leave when it is done. held has the values of ctx. If the fence
	// holds the guard meanwhile, only leave cancels it: package memfence explains why.
	Enter(ctx context.Context, guard string, seq fencing.Sequencer) (held context.Context, leave func(), err error)
}

// InHandler is the Fence of services whose handlers pass the sequencer to a fence of
// their own, inside the transaction that the fence protects. It does not compare tokens:
// a handler that forgets to use its fence is not fenced.
type InHandler struct{}

// Enter admits every sequencer, and leaves the context as it is.
func (InHandler) Enter(ctx context.Context, _ string, _ fencing.Sequencer) (context.Context, func(), error) {
	return ctx, func() {}, nil
}

// Handler passes requests that fence admits to next, and answers the others itself. next
// finds the sequencer in its request's context with [fencing.ForGuard]. Call Handler once, not for each
// request as echo.WrapMiddleware would: it remembers requests in order to recognize their duplicates.
//
// The guard function returns the name of the lock that guards the request. It must not
// take it from the Fencing-Token header. If it returns "", the answer is 500: routes that
// need no fence need no Handler.
//
// Handler panics if one of its arguments is nil.
func Handler(guard func(*http.Request) string, fence Fence, next http.Handler) http.Handler {
	if guard == nil || fence == nil || next == nil {
		panic("httpfence: Handler with a nil argument")
	}
	var requests dedup.Cache
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := guard(r)
		if name == "" {
			refuse(w, r, unguarded())
			return
		}
		seq, err := fromHeader(r.Header)
		if err == nil {
			err = seq.CheckGuard(name)
		}
		if err != nil {
			refuse(w, r, notEntered(err))
			return
		}
		waited := readAhead(r.Body)
		held, leave, err := requests.Fence(fence, requestName(r)).Enter(r.Context(), name, seq)
		body := waited()
		if err != nil {
			refuse(w, r, notEntered(err))
			return
		}
		if onlyReads(r) {
			var cancel context.CancelFunc
			held, cancel = work.ForRead(r.Context(), held)
			defer cancel()
		}
		admitted := r.WithContext(fencing.NewContext(held, seq))
		admitted.Body = body
		if !onlyReads(r) && work.From(held) != nil { // connect-go and gRPC would cancel the write at the caller's deadline
			admitted.Header.Del("Connect-Timeout-Ms")
			admitted.Header.Del("Grpc-Timeout")
		}
		defer copyBack(r, admitted)
		serve(w, admitted, next, leave)
	})
}

// copyBack gives r what net/http has stored in its copy. The server removes the files of r's
// form, and middleware logs r's pattern.
func copyBack(r, admitted *http.Request) {
	if admitted.Pattern != r.Pattern {
		r.Pattern = admitted.Pattern
	}
	if admitted.Form != nil {
		r.Form = admitted.Form
		r.PostForm = admitted.PostForm
		r.MultipartForm = admitted.MultipartForm
	}
}

// refuse answers a request that was not admitted. To keep an HTTP/1 connection open, net/http
// would first wait for the end of the body, which the sender of a stream does not send before
// it has an answer.
func refuse(w http.ResponseWriter, r *http.Request, p problem) {
	if r.ProtoMajor == 1 && r.ContentLength != 0 {
		w.Header().Set("Connection", "close")
	}
	p.write(w)
}

func onlyReads(r *http.Request) bool {
	return r.Method == "" || r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
}

// requestName returns what distinguishes r from its duplicates, or "" if duplicates do no harm.
func requestName(r *http.Request) string {
	if onlyReads(r) {
		return ""
	}
	return r.Header.Get(RequestHeader)
}

// fromHeader reads the sequencer. Proxies may repeat a header, but do not change it.
func fromHeader(h http.Header) (fencing.Sequencer, error) {
	values := h.Values(Header)
	if len(values) == 0 {
		return fencing.ParseSequencer("")
	}
	for _, value := range values[1:] {
		if value != values[0] {
			return fencing.Sequencer{}, fmt.Errorf("%d sequencers: %w: want one", len(values), fencing.ErrMalformed)
		}
	}
	return fencing.ParseSequencer(values[0])
}
