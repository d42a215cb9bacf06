package httpfence_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// brokenCaller is a caller that has gone.
type brokenCaller struct{ http.ResponseWriter }

func (brokenCaller) Write([]byte) (int, error) { return 0, net.ErrClosed }

// serveOlder serves a request under token 33 as a server does, and reports whether the guard is free afterwards.
func serveOlder(t *testing.T, next http.Handler, w http.ResponseWriter, r *http.Request) (free bool) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
	r = r.WithContext(context.WithValue(t.Context(), http.ServerContextKey, &http.Server{}))
	r.Header.Set(httpfence.Header, guard+"#33")

	func() {
		defer func() { _ = recover() }()
		httpfence.Handler(always, fence, next).ServeHTTP(w, r)
	}()

	_, _, err := fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 34})
	return err == nil
}

// A plain proxy returns when something breaks. The guard is free only if the backend has finished.
func TestProxyThatLosesItsBackend(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	drop := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	dropLater := func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	}

	for name, c := range map[string]struct {
		method  string
		body    io.Reader
		backend http.HandlerFunc
		free    bool
	}{
		"the backend fails": {backend: status(500), free: true},
		"a read breaks":     {method: http.MethodGet, backend: drop, free: true},
		"the upload breaks": {
			body:    io.MultiReader(strings.NewReader("half"), &cutOnce{}),
			backend: func(_ http.ResponseWriter, r *http.Request) { _, _ = io.ReadAll(r.Body) },
		},
		"the connection breaks":   {backend: drop},
		"the answer breaks":       {backend: dropLater},
		"the backend times out":   {backend: status(503)},
		"a second proxy gives up": {backend: status(504)},
	} {
		proxy := proxyTo(t, c.backend)
		r := httptest.NewRequest(cmp.Or(c.method, http.MethodPut), "/", c.body)
		if got := serveOlder(t, proxy, httptest.NewRecorder(), r); got != c.free {
			t.Errorf("%s: the guard is free: got %v, want %v", name, got, c.free)
		}
	}
}

// A handler that makes calls of its own is not mistaken for a proxy: it learns that its caller has
// gone, and the guard is free when the handler returns.
func TestHandlerThatCallsAnotherService(t *testing.T) {
	broken := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer broken.Close()

	next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := put(r.Context(), broken.URL, 1, "notification"); err == nil {
			t.Error("the call has not failed")
		}
		if _, err := io.WriteString(w, "progress"); !errors.Is(err, net.ErrClosed) {
			t.Errorf("writing to a caller that has gone: got %v, want its error", err)
		}
	})

	if !serveOlder(t, next, brokenCaller{httptest.NewRecorder()}, httptest.NewRequest(http.MethodPut, "/", nil)) {
		t.Error("the guard is closed")
	}
}

// firstStatusOnly is middleware that drops a status after output has begun.
type firstStatusOnly struct{ http.ResponseWriter }

func (firstStatusOnly) WriteHeader(int) {}

func TestWhichAnswersCloseTheGuard(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	fail := func(err error) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { httpfence.WriteError(w, err) }
	}

	for name, c := range map[string]struct {
		next http.HandlerFunc
		free bool
	}{
		"no status":     {func(http.ResponseWriter, *http.Request) {}, true},
		"404":           {status(404), true},
		"500":           {status(500), true},
		"502":           {status(502), false},
		"503":           {status(503), false},
		"504":           {status(504), false},
		"505":           {status(505), true},
		"a refusal":     {fail(fencing.ErrStale), true},
		"unavailable":   {fail(fencing.ErrUnavailable), true},
		"another error": {fail(io.ErrUnexpectedEOF), false},
		"a panic":       {func(http.ResponseWriter, *http.Request) { panic("bug") }, false},
		"MarkUncertain": {func(_ http.ResponseWriter, r *http.Request) { memfence.MarkUncertain(r.Context()) }, false},
		"an error after output": {func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "progress")
			httpfence.WriteError(firstStatusOnly{w}, io.ErrUnexpectedEOF)
		}, false},
	} {
		if got := serveOlder(t, c.next, httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/", nil)); got != c.free {
			t.Errorf("%s: the guard is free: got %v, want %v", name, got, c.free)
		}
	}
}

// swallowPanics is recovery middleware that lets the answer end normally, as gin's does.
func swallowPanics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() { _ = recover() }()
		next.ServeHTTP(w, r)
	})
}

func TestErrorAfterOutputIsNoSuccess(t *testing.T) {
	for _, size := range []int{10, 100_000} { // less and more than net/http buffers
		h := httpfence.Handler(always, httpfence.InHandler{}, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Write(make([]byte, size))
			httpfence.WriteError(w, fencing.ErrStale)
		}))

		for _, http2 := range []bool{false, true} {
			for _, h := range []http.Handler{h, swallowPanics(h)} {
				if got := exchange(t, h, http2, http.MethodPut); !strings.HasSuffix(got, aborted) {
					t.Errorf("after %d bytes, HTTP/2 %v: got %.80q, want an aborted answer", size, http2, got)
				}
			}
		}
	}
}

// A handler whose context ends assumes that its caller has left, and returns in the middle of its answer.
func TestCanceledReadIsNoSuccess(t *testing.T) {
	for _, rows := range []string{"", "row 1\n"} {
		for _, http2 := range []bool{false, true} {
			fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
			h := httpfence.Handler(always, fence, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if rows != "" {
					io.WriteString(w, rows)
				}
				_, _, _ = fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 34})
				<-r.Context().Done()
			}))

			if got := exchange(t, h, http2, http.MethodGet); got != aborted {
				t.Errorf("after %q, HTTP/2 %v: got %q, want an aborted answer", rows, http2, got)
			}
		}
	}
}

// A read that reaches a deadline set by other middleware can still respond, as it would without the fence.
func TestReadMayAnswerAtItsDeadline(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	h := httpfence.Handler(always, fence, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		<-memfence.StopRequested(r.Context())
		io.WriteString(w, "no news")
	}))
	longPoll := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		h.ServeHTTP(w, r.WithContext(ctx))
	})

	synctest.Test(t, func(t *testing.T) {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set(httpfence.Header, guard+"#33")
		longPoll(w, r) // an abort would panic
		wantStatus(t, w.Result(), http.StatusOK)
	})
}

func TestReadCannotCloseTheGuard(t *testing.T) {
	mark := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { memfence.MarkUncertain(r.Context()) })
	if !serveOlder(t, mark, httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)) {
		t.Error("the guard is closed")
	}
}

func TestWriteErrorAnswers502OnlyIfAFenceMayNeedIt(t *testing.T) {
	fail := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		httpfence.WriteError(w, errors.New("constraint violated"))
	})
	inHandler := func(next http.Handler) http.Handler { return httpfence.Handler(always, httpfence.InHandler{}, next) }
	inMemory := func(next http.Handler) http.Handler {
		return httpfence.Handler(always, memfence.New(memfence.Config{Verify: memfence.Unverified}), next)
	}

	for name, c := range map[string]struct {
		h           http.Handler
		read, write string
	}{
		"InHandler":                {inHandler(fail), "500", "500"},
		"memfence":                 {inMemory(fail), "500", "502"},
		"memfence, then InHandler": {inMemory(inHandler(fail)), "500", "502"},
		"InHandler, then memfence": {inHandler(inMemory(fail)), "500", "502"},
		"perhaps behind a proxy":   {fail, "502", "502"},
	} {
		for method, want := range map[string]string{http.MethodGet: c.read, http.MethodPut: c.write} {
			if got := exchange(t, c.h, false, method); !strings.HasPrefix(got, "[] "+want) {
				t.Errorf("%s, %s: got %q, want %s", name, method, got, want)
			}
		}
	}
}

func TestNoAnswerMayBeCached(t *testing.T) {
	cacheable := func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Cache-Control"); !strings.Contains(got, "no-cache") {
			t.Errorf("the request has Cache-Control %q, want no-cache", got)
		}
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("Surrogate-Control", "max-age=60")
	}

	for name, next := range map[string]http.Handler{
		"no body": http.HandlerFunc(cacheable),
		"a body":  http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { cacheable(w, r); io.WriteString(w, "100") }),
		"a flush": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { cacheable(w, r); w.(http.Flusher).Flush() }),
		"a copy": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			cacheable(w, r)
			w.(io.ReaderFrom).ReadFrom(strings.NewReader("100"))
		}),
		"a proxy": proxyTo(t, http.HandlerFunc(cacheable)),
	} {
		server := httptest.NewServer(httpfence.Handler(always, httpfence.InHandler{}, next))
		t.Cleanup(server.Close)

		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set(httpfence.Header, guard+"#33")
		resp, err := httpfence.Transport{}.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()

		if got := strings.Join(resp.Header.Values("Cache-Control"), ","); got != "no-store" || resp.Header.Get("Surrogate-Control") != "" {
			t.Errorf("%s: got %v, want only no-store", name, resp.Header)
		}
	}
}

// unwrapOnly is middleware that leaves flushing to http.ResponseController.
type unwrapOnly struct{ http.ResponseWriter }

func (u unwrapOnly) Unwrap() http.ResponseWriter { return u.ResponseWriter }

func TestFlushThroughMiddlewareIsNotCached(t *testing.T) {
	w := httptest.NewRecorder()
	serveOlder(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		_ = http.NewResponseController(w).Flush()
	}), unwrapOnly{w}, httptest.NewRequest(http.MethodGet, "/", nil))
	if got := w.Result().Header.Get("Cache-Control"); got != "no-store" || !w.Flushed {
		t.Errorf("got %q, flushed %v, want no-store and a flush", got, w.Flushed)
	}
}

// A refusal by the handler's own fence counts as a refusal only for a read, whether it arrives directly or through a proxy.
func TestRefusalFromBehindTheFence(t *testing.T) {
	stale := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { httpfence.WriteError(w, fencing.ErrStale) })
	hinting := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		stale(w, r)
	})

	for name, next := range map[string]http.Handler{"directly": stale, "through a proxy, after a 1xx": proxyTo(t, hinting)} {
		server := httptest.NewServer(httpfence.Handler(always, httpfence.InHandler{}, next))
		t.Cleanup(server.Close)

		for method, want := range map[string]error{http.MethodGet: fencing.ErrStale, http.MethodPut: fencing.ErrUncertain} {
			req, err := http.NewRequestWithContext(t.Context(), method, server.URL, nil)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set(httpfence.Header, guard+"#33")
			resp, err := server.Client().Do(req)
			if err != nil {
				t.Fatal(err)
			}

			if err := httpfence.Error(resp); !errors.Is(err, want) {
				t.Errorf("%s %s: got %v, want %v", method, name, err, want)
			}
			if name == "directly" && want == fencing.ErrUncertain {
				wantStatus(t, resp, 500) // for callers in other languages
			}
			resp.Body.Close()
		}
	}
}

// A handler answers each line of a request before the next one is sent.
func TestFullDuplex(t *testing.T) {
	server := httptest.NewServer(httpfence.Handler(always, memfence.New(memfence.Config{Verify: memfence.Unverified}),
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := http.NewResponseController(w).EnableFullDuplex(); err != nil {
				t.Error(err)
			}
			for lines := bufio.NewScanner(r.Body); lines.Scan(); {
				io.WriteString(w, lines.Text())
				w.(http.Flusher).Flush()
			}
		})))
	defer server.Close()

	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(15 * time.Second))

	io.WriteString(conn, "POST / HTTP/1.1\r\nHost: x\r\nFencing-Token: accounts/42#33\r\nContent-Length: 8\r\n\r\none\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatalf("no answer to the first line: %v", err)
	}
	defer resp.Body.Close()

	io.WriteString(conn, "two\n")
	if got, err := io.ReadAll(resp.Body); string(got) != "onetwo" || err != nil {
		t.Errorf("got %q, %v, want both lines", got, err)
	}
}
