package httpfence_test

import (
	"bufio"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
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
	fence := memfence.New(memfence.Config{MaxWait: -1})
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

// A handler that makes calls of its own is not taken for a proxy: it learns that its caller has
// gone, and the guard is free when it returns.
func TestHandlerThatCallsAnotherService(t *testing.T) {
	broken := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer broken.Close()
	next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := put(r.Context(), broken.URL, 1, "notification"); err == nil {
			t.Error("the call has not failed")
		}
		io.WriteString(w, "progress")
		if err := http.NewResponseController(w).Flush(); !errors.Is(err, net.ErrClosed) {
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

// sqlError is an error with an SQLSTATE, as those of pgx and lib/pq are.
type sqlError string

func (e sqlError) Error() string    { return "SQLSTATE " + string(e) }
func (e sqlError) SQLState() string { return string(e) }

func TestWhichErrorsCloseTheGuard(t *testing.T) {
	answered := func(status int) error { return httpfence.Error(&http.Response{StatusCode: status}) }
	stale := &fencing.StaleError{Guard: guard, Token: 33, Highest: 34}
	for err, free := range map[error]bool{
		io.ErrUnexpectedEOF:                     false,
		errors.Join(stale, io.ErrUnexpectedEOF): false,
		answered(408):                           false,
		answered(500):                           false,
		answered(400):                           true,
		sql.ErrNoRows:                           true,
		sqlError("23505"):                       true,
		sqlError("08006"):                       false,
		sqlError("40003"):                       false,
		stale:                                   true,
	} {
		for _, late := range []bool{false, true} {
			next := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if late {
					io.WriteString(w, "progress")
					w = firstStatusOnly{w}
				}
				httpfence.WriteError(w, err)
			})
			if got := serveOlder(t, next, httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/", nil)); got != free {
				t.Errorf("%v, after output %v: the guard is free: got %v, want %v", err, late, got, free)
			}
		}
	}
}

func TestFailedWorkIsNoSuccess(t *testing.T) {
	for name, next := range map[string]http.HandlerFunc{
		"an error after more output than net/http buffers": func(w http.ResponseWriter, _ *http.Request) {
			w.Write(make([]byte, 100_000))
			httpfence.WriteError(w, fencing.ErrStale)
		},
		"an error after output": func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "progress")
			httpfence.WriteError(w, fencing.ErrStale)
		},
	} {
		server := httptest.NewServer(httpfence.Handler(func(*http.Request) string { return "a" }, httpfence.InHandler{}, next))
		t.Cleanup(server.Close)
		if err := put(t.Context(), server.URL, 33, "new"); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("%s: got %v, want an unknown outcome", name, err)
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

// What a handler's own fence says is a refusal only for a read, in whichever way it gets out.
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
	server := httptest.NewServer(httpfence.Handler(always, memfence.New(memfence.Config{}),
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
