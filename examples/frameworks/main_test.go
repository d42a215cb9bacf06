package frameworks

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v4"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

const lock = "accounts/42"

var errBackend = errors.New("the backend does not answer")

func TestMain(m *testing.M) {
	gin.SetMode(gin.ReleaseMode)
	gin.DefaultWriter = io.Discard
	gin.DefaultErrorWriter = io.Discard
	log.SetOutput(io.Discard)
	m.Run()
}

// startServer serves HTTP/1, and HTTP/2 without TLS.
func startServer(t *testing.T, h http.Handler) *httptest.Server {
	server := httptest.NewUnstartedServer(h)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server
}

func holding(t *testing.T, token fencing.Token) context.Context {
	return fencing.NewContext(t.Context(), fencing.Sequencer{Lock: lock, Token: token})
}

// open sends a request. All requests have the same ID, so a holder's second write is a duplicate.
func open(ctx context.Context, server *httptest.Server, method string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, server.URL+"/accounts/42", nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set(httpfence.RequestHeader, "only")
	return httpfence.Transport{Base: server.Client().Transport}.RoundTrip(req)
}

// send returns the status and body of the answer, and the error that the caller sees.
func send(ctx context.Context, server *httptest.Server, method string) (string, error) {
	resp, err := open(ctx, server, method)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	failure := httpfence.Error(resp)
	body, err := io.ReadAll(resp.Body)
	return fmt.Sprintf("%s %s", resp.Status, body), errors.Join(failure, err)
}

// newNoWaitFence returns a fence that refuses a holder instead of making it wait.
func newNoWaitFence() *memfence.Fence {
	return memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
}

// isFree reports whether a newer holder gets in.
func isFree(t *testing.T, fence *memfence.Fence) bool {
	_, _, err := fence.Enter(t.Context(), lock, fencing.Sequencer{Lock: lock, Token: 34})
	return err == nil
}

// A recipe builds a service around a fence.
type recipe func(httpfence.Fence) http.Handler

func inMux(h http.HandlerFunc) recipe {
	return func(f httpfence.Fence) http.Handler { return fenced(f, h) }
}

func inChi(h http.HandlerFunc) recipe {
	return func(f httpfence.Fence) http.Handler { return withChi(f, h) }
}

func inGin(h gin.HandlerFunc) recipe {
	return func(f httpfence.Fence) http.Handler { return withGin(f, h) }
}

func inEcho(h echo.HandlerFunc) recipe {
	return func(f httpfence.Fence) http.Handler { return withEcho(f, h) }
}

// Each handler fails in a way that is usual in its framework.
func TestWhichFailuresKeepNewerHoldersOut(t *testing.T) {
	timeout := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGatewayTimeout) }
	abort := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

	for name, c := range map[string]struct {
		recipe recipe
		free   bool
	}{
		"net/http, 404":   {inMux(http.NotFound), true},
		"net/http, 504":   {inMux(timeout), false},
		"net/http, abort": {inMux(abort), false},
		"chi, 404":        {inChi(http.NotFound), true},
		"chi, 504":        {inChi(timeout), false},
		"chi, abort":      {inChi(abort), false},
		"gin, success":    {inGin(func(*gin.Context) {}), true},
		"gin, 404":        {inGin(func(c *gin.Context) { _ = c.AbortWithError(404, errBackend) }), true},
		"gin, 504":        {inGin(func(c *gin.Context) { c.Status(504) }), false},
		"gin, error":      {inGin(func(c *gin.Context) { _ = c.AbortWithError(500, errBackend) }), true},
		"gin, abort":      {inGin(gin.WrapF(abort)), false},
		"gin, late error": {inGin(func(c *gin.Context) {
			c.String(200, "progress")
			memfence.MarkUncertain(c)
		}), false},
		"echo, success": {inEcho(func(echo.Context) error { return nil }), true},
		"echo, 404":     {inEcho(func(echo.Context) error { return echo.ErrNotFound }), true},
		"echo, 504":     {inEcho(func(echo.Context) error { return echo.NewHTTPError(504) }), false},
		"echo, error":   {inEcho(func(echo.Context) error { return errBackend }), true},
		"echo, own 504": {inEcho(func(c echo.Context) error { return c.NoContent(504) }), false},
		"echo, abort":   {inEcho(echo.WrapHandler(http.HandlerFunc(abort))), false},
		"echo, late error": {inEcho(func(c echo.Context) error {
			_ = c.String(200, "progress")
			memfence.MarkUncertain(c.Request().Context())
			return errBackend
		}), false},
	} {
		fence := newNoWaitFence()
		_, err := send(holding(t, 33), startServer(t, c.recipe(fence)), http.MethodPut)
		if got := isFree(t, fence); got != c.free {
			t.Errorf("%s: after %v, the guard is free: got %v, want %v", name, err, got, c.free)
		}
	}
}

func TestOnlyTheHolderReachesTheHandlerOnce(t *testing.T) {
	var runs atomic.Int32
	run := func(ctx context.Context) {
		runs.Add(1)
		if _, err := fencing.ForGuard(ctx, lock); err != nil {
			t.Error(err)
		}
	}
	plain := func(_ http.ResponseWriter, r *http.Request) { run(r.Context()) }

	for name, recipe := range map[string]recipe{
		"net/http": inMux(plain),
		"chi":      inChi(plain),
		"gin":      inGin(func(c *gin.Context) { run(c) }),
		"echo":     inEcho(echo.WrapHandler(http.HandlerFunc(plain))),
	} {
		server := startServer(t, recipe(newNoWaitFence()))
		_, first := send(holding(t, 34), server, http.MethodPut)
		_, duplicate := send(holding(t, 34), server, http.MethodPut)
		_, older := send(holding(t, 33), server, http.MethodPut)

		if n := runs.Swap(0); n != 1 || first != nil || !errors.Is(duplicate, fencing.ErrUncertain) || !errors.Is(older, fencing.ErrStale) {
			t.Errorf("%s: got %d runs; the holder: %v; its duplicate: %v; an older holder: %v", name, n, first, duplicate, older)
		}
	}
}

// newStore returns a write to a store that has a fence of its own.
func newStore() func(context.Context) error {
	fence := newNoWaitFence()
	return func(ctx context.Context) error {
		seq, err := fencing.ForGuard(ctx, lock)
		if err != nil {
			return err
		}
		_, leave, err := fence.Enter(ctx, lock, seq)
		if err == nil {
			leave()
		}
		return err
	}
}

func TestTokenReachesTheFenceOfTheStore(t *testing.T) {
	var write func(context.Context) error
	answer := func(ctx context.Context, w http.ResponseWriter) {
		if err := write(ctx); err != nil {
			httpfence.WriteError(w, err)
		}
	}
	plain := func(w http.ResponseWriter, r *http.Request) { answer(r.Context(), w) }

	for name, recipe := range map[string]recipe{
		"net/http": inMux(plain),
		"chi":      inChi(plain),
		"gin":      inGin(func(c *gin.Context) { answer(c, c.Writer) }),
		"echo":     inEcho(echo.WrapHandler(http.HandlerFunc(plain))),
	} {
		write = newStore()
		server := startServer(t, recipe(httpfence.InHandler{}))
		_, holder := send(holding(t, 34), server, http.MethodPut)
		_, olderRead := send(holding(t, 33), server, http.MethodGet)
		_, olderWrite := send(holding(t, 33), server, http.MethodPut)
		server.Close()

		if holder != nil || !errors.Is(olderRead, fencing.ErrStale) || !errors.Is(olderWrite, fencing.ErrUncertain) {
			t.Errorf("%s: the holder: %v; an older holder's read: %v; its write: %v", name, holder, olderRead, olderWrite)
		}
	}
}

// wantAdmitted checks that a newer holder gets in without waiting for the guard to settle.
func wantAdmitted(t *testing.T, fence *memfence.Fence) {
	t.Helper()
	_, _, err := fence.Enter(t.Context(), lock, fencing.Sequencer{Lock: lock, Token: 34})
	require.NoError(t, err)
}

// The caller does not read, so the handler fails when it is cut off.
func TestPausedCallerDoesNotKeepNewerHoldersOut(t *testing.T) {
	large := make([]byte, 32<<20) // more than the sockets buffer
	for name, recipe := range map[string]recipe{
		"gin":  inGin(func(c *gin.Context) { c.Data(200, "text/plain", large) }),
		"echo": inEcho(func(c echo.Context) error { return c.Blob(200, "text/plain", large) }),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
			resp, err := open(holding(t, 33), startServer(t, recipe(fence)), http.MethodPost)
			require.NoError(t, err)
			defer resp.Body.Close()

			wantAdmitted(t, fence)
		})
	}
}

func TestHandlersBehaveAsWithoutTheFence(t *testing.T) {
	stream := func(c *gin.Context) {
		c.Stream(func(io.Writer) bool {
			c.SSEvent("account", c.Param("id"))
			return false
		})
	}
	plainGin := gin.New()
	plainGin.Any("/accounts/:id", stream)

	missing := func(c echo.Context) error { return echo.NewHTTPError(http.StatusNotFound, "no account "+c.Param("id")) }
	plainEcho := echo.New()
	plainEcho.Any("/accounts/:id", missing)
	inHandler := echo.New()
	inHandler.Any("/accounts/:id", missing, echo.WrapMiddleware(func(next http.Handler) http.Handler {
		return httpfence.Handler(func(*http.Request) string { return lock }, httpfence.InHandler{}, next)
	}))

	for name, c := range map[string]struct{ plain, fenced http.Handler }{
		"gin's stream":                    {plainGin, withGin(newNoWaitFence(), stream)},
		"echo's error":                    {plainEcho, withEcho(newNoWaitFence(), missing)},
		"echo's error, after the Handler": {plainEcho, inHandler},
	} {
		for _, method := range []string{http.MethodGet, http.MethodPut} {
			want, _ := send(holding(t, 33), startServer(t, c.plain), method)
			if got, _ := send(holding(t, 33), startServer(t, c.fenced), method); got != want || !strings.Contains(got, "42") {
				t.Errorf("%s, %s: got %q, want %q with the account", name, method, got, want)
			}
		}
	}
}

// gin's recovery swallows the panic with which the fence aborts an answer.
func TestAbortedAnswerIsNoSuccessBehindRecovery(t *testing.T) {
	router := gin.Default()
	router.Any("/accounts/:id", gin.WrapH(fenced(newNoWaitFence(), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "progress")
		httpfence.WriteError(w, errBackend)
	}))))
	if got, err := send(holding(t, 33), startServer(t, router), http.MethodPut); !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %q, %v, want an unknown outcome", got, err)
	}
}

// An event arrives as soon as it is flushed, the stream ends for a newer holder, and a compressed refusal is recognized.
func TestEventsThroughGzip(t *testing.T) {
	events := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, "data: one\n\n")
		w.(http.Flusher).Flush()
		if r.Method != http.MethodPut {
			<-memfence.StopRequested(r.Context())
		}
	})
	gzip := middleware.Compress(5, "text/event-stream", "application/problem+json")

	for _, method := range []string{http.MethodGet, http.MethodPost} {
		for side, h := range map[string]http.Handler{
			"outside": gzip(fenced(memfence.New(memfence.Config{Verify: memfence.Unverified}), events)),
			"inside":  fenced(memfence.New(memfence.Config{Verify: memfence.Unverified}), gzip(events)),
		} {
			server := startServer(t, h)
			resp, err := open(holding(t, 33), server, method)
			require.NoError(t, err)
			line, _ := bufio.NewReader(resp.Body).ReadString('\n')

			_, newer := send(holding(t, 34), server, http.MethodPut)
			_, older := send(holding(t, 32), server, http.MethodPut)
			resp.Body.Close()
			if !resp.Uncompressed || line != "data: one\n" || newer != nil || !errors.Is(older, fencing.ErrStale) {
				t.Errorf("%s, gzip %s: got %q; the newer holder: %v; an older one: %v", method, side, line, newer, older)
			}
		}
	}
}
