package httpfence

import (
	"errors"
	"fmt"
	"net/http"
	"os"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/dedup"
)

// Transport adds the sequencer in a request's context to the request, along with a unique name that
// lets the service recognize duplicates. It asks caches not to serve such a request. The zero
// Transport is ready to use.
//
// If a request already has a Fencing-Token header, Transport keeps it.
//
// A request with a sequencer counts as [fencing.Progress] if its status is 2xx or 303, unless its method is GET, HEAD or OPTIONS.
type Transport struct {
	// Base sends the requests; nil means http.DefaultTransport.
	Base http.RoundTripper

	// Guard returns the lock that guards a request. If it returns "", the request is sent
	// without a sequencer. If the context has no sequencer of that lock, the request
	// fails without being sent.
	//
	// If Guard is nil, Transport uses the only sequencer in the context. If there are several, the
	// request fails with fencing.ErrWrongGuard and is not sent. If there is none, the request is sent
	// without a sequencer, and a fenced service responds with 428. Redirects to another host get no
	// sequencer: the caller did not choose that host, so it should learn neither the lock's name nor a
	// valid token.
	Guard func(*http.Request) string
}

// RoundTrip sends a request. If a request with a sequencer gets no response, the error is
// fencing.ErrUncertain, and wraps the cause.
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	text, err := t.choose(r)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, fmt.Errorf("choose a sequencer: %w", err)
	}
	if text == "" && r.Header.Get(Header) == "" {
		return t.base().RoundTrip(r)
	}

	r = r.Clone(r.Context())
	if r.Header == nil {
		r.Header = http.Header{}
	}
	if text != "" {
		r.Header.Set(Header, text)
	}
	if r.Header.Get(RequestHeader) == "" {
		r.Header.Set(RequestHeader, dedup.NewName())
	}
	r.Header.Set("Cache-Control", "no-cache, no-store")

	resp, err := t.base().RoundTrip(r)
	if err != nil {
		return nil, noAnswerError{err}
	}

	if succeeded := resp.StatusCode/100 == 2 || resp.StatusCode == http.StatusSeeOther; succeeded && !onlyReads(r) {
		fencing.Progress(r.Context())
		if seq, err := fencing.ParseSequencer(r.Header.Get(Header)); err == nil { // the caller may have set the header itself
			fencing.ReportProgress(seq)
		}
	}
	return resp, nil
}

// noAnswerError is the error of a request that may have arrived.
type noAnswerError struct{ cause error }

func (e noAnswerError) Error() string   { return fmt.Sprintf("%v: %v", fencing.ErrUncertain, e.cause) }
func (e noAnswerError) Unwrap() []error { return []error{fencing.ErrUncertain, e.cause} }

// Timeout exists because url.Error does not unwrap errors when it looks for this method.
func (e noAnswerError) Timeout() bool { return os.IsTimeout(e.cause) }

// choose returns the header's text, or "" for none.
func (t Transport) choose(r *http.Request) (string, error) {
	if len(r.Header.Values(Header)) > 0 {
		return "", nil
	}

	if t.Guard == nil {
		if leftOriginalHost(r) {
			return "", nil
		}
		seq, err := fencing.Sole(r.Context())
		if errors.Is(err, fencing.ErrMissing) {
			return "", nil
		} else if err != nil {
			return "", err
		}
		return seq.String(), nil
	}

	guard := t.Guard(r)
	if guard == "" {
		return "", nil
	}
	seq, err := fencing.ForGuard(r.Context(), guard)
	if err != nil {
		return "", err
	}
	return seq.String(), nil
}

// leftOriginalHost reports whether redirects have led from the host that the caller chose to another one.
func leftOriginalHost(r *http.Request) bool {
	first := firstRequest(r)
	return first != r && first.URL.Host != r.URL.Host
}

// firstRequest returns the original request in the chain of redirects that led to r. r may be nil.
func firstRequest(r *http.Request) *http.Request {
	for r != nil && r.Response != nil && r.Response.Request != nil {
		r = r.Response.Request
	}
	return r
}

func (t Transport) base() http.RoundTripper {
	if t.Base == nil {
		return http.DefaultTransport
	}
	return t.Base
}

// CloseIdleConnections closes idle connections of Base, for http.Client's method of that
// name.
func (t Transport) CloseIdleConnections() {
	if base, ok := t.base().(interface{ CloseIdleConnections() }); ok {
		base.CloseIdleConnections()
	}
}
