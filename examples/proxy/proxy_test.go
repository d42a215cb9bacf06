package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// ledger is a service behind the proxy that stores one value. It pauses before it stores "old".
type ledger struct {
	service, front *httptest.Server
	value          atomic.Value
	paused, stored chan struct{}
	resume         context.CancelFunc
}

// startLedger serves a ledger, which calls fault before it pauses.
func startLedger(t *testing.T, timeout, settle time.Duration, fault func(http.ResponseWriter)) *ledger {
	pause, resume := context.WithCancel(t.Context())
	l := &ledger{paused: make(chan struct{}), stored: make(chan struct{}), resume: resume}
	l.service = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 1<<20 {
			http.Error(w, "too large", http.StatusRequestEntityTooLarge)
			return
		}
		if r.URL.Path == "/events" {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
			return
		}

		body, _ := io.ReadAll(r.Body)
		if string(body) == "old" {
			defer close(l.stored)
			fault(w)
			close(l.paused)
			<-pause.Done()
		}
		l.value.Store(string(body))
	}))
	t.Cleanup(l.service.Close)

	target, err := url.Parse(l.service.URL)
	require.NoError(t, err)
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: 20 * time.Millisecond, Settle: settle})
	l.front = httptest.NewServer(newProxy(target, "ledger", timeout, fence))
	t.Cleanup(l.front.Close)
	return l
}

func (l *ledger) put(ctx context.Context, token fencing.Token, value string) error {
	ctx = fencing.NewContext(ctx, fencing.Sequencer{Lock: "ledger", Token: token})
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, l.front.URL, strings.NewReader(value))
	if err != nil {
		return err
	}

	resp, err := (&http.Client{Transport: httpfence.Transport{}}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if err := httpfence.Error(resp); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return errors.Join(fencing.ErrUncertain, err)
	}
	return nil
}

func wantError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func breakConnection(w http.ResponseWriter) {
	if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
		conn.Close()
	}
}

func (l *ledger) awaitAdmitted(t *testing.T, token fencing.Token) {
	t.Helper()
	require.Eventually(t, 15*time.Second, time.Millisecond, "the newer holder gets in", func() bool {
		return l.put(t.Context(), token, "new") == nil
	})
}

func TestGuardStaysClosedWhileTheServiceMayWork(t *testing.T) {
	silence := func(http.ResponseWriter) {}
	answerEarly := func(status int) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", "0")
			w.WriteHeader(status)
			w.(http.Flusher).Flush()
		}
	}

	for name, c := range map[string]struct {
		fault   func(http.ResponseWriter)
		timeout time.Duration
		hangsUp bool
	}{
		"the proxy times out":     {fault: silence, timeout: time.Second},
		"the caller hangs up":     {fault: silence, hangsUp: true},
		"the connection breaks":   {fault: breakConnection},
		"the answer breaks":       {fault: func(w http.ResponseWriter) { w.(http.Flusher).Flush(); breakConnection(w) }},
		"the service times out":   {fault: answerEarly(503)},
		"a second proxy gives up": {fault: answerEarly(504)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startLedger(t, cmp.Or(c.timeout, time.Hour), time.Hour, c.fault)
			ctx, hangUp := context.WithCancel(t.Context())
			defer hangUp()

			older := make(chan error, 1)
			go func() { older <- l.put(ctx, 33, "old") }()
			<-l.paused
			if c.hangsUp {
				hangUp()
			}

			wantError(t, "the older holder", <-older, fencing.ErrUncertain)
			wantError(t, "the newer holder, while the service works", l.put(t.Context(), 34, "new"), fencing.ErrUnavailable)

			l.resume()
			<-l.stored
			if c.hangsUp { // the proxy has seen the write end
				l.awaitAdmitted(t, 34)
			}
		})
	}
}

func TestGuardOpensAfterTheSettlingTime(t *testing.T) {
	l := startLedger(t, time.Hour, 50*time.Millisecond, breakConnection)
	wantError(t, "the older holder", l.put(t.Context(), 33, "old"), fencing.ErrUncertain)
	l.awaitAdmitted(t, 34)
}

func TestNobodyIsAdmittedRightAfterAStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started := time.Now()
		accept := func(context.Context, fencing.Sequencer) error { return nil }
		fence := memfence.New(memfence.Config{Verify: verifyAfter(time.Minute, accept)})

		_, leave, err := fence.Enter(t.Context(), "ledger", fencing.Sequencer{Lock: "ledger", Token: 34})
		require.NoError(t, err)
		leave()
		if got := time.Since(started); got != time.Minute {
			t.Errorf("admitted after %v, want a minute", got)
		}
	})
}

func TestOrdinaryRequestsDoNotCloseTheGuard(t *testing.T) {
	const headers = " HTTP/1.1\r\nHost: x\r\nFencing-Token: ledger#33\r\n"
	for name, c := range map[string]struct {
		request string
		status  int
	}{
		"a refused upload":   {"PUT /" + headers + "Content-Length: 8388608\r\n\r\n" + strings.Repeat("x", 8<<20), 413},
		"an endless read":    {"GET /events" + headers + "\r\n", 200},
		"a malformed header": {"POST /" + headers + "Connection: upgrade\r\nUpgrade: \xe9\r\n\r\n", 200},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLedger(t, time.Hour, time.Hour, nil)
			conn, err := net.Dial("tcp", l.front.Listener.Addr().String())
			require.NoError(t, err)
			defer conn.Close()

			fmt.Fprint(conn, c.request)
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			require.NoError(t, err)
			if resp.StatusCode != c.status {
				t.Errorf("got %s, want %d", resp.Status, c.status)
			}

			l.awaitAdmitted(t, 34)
		})
	}
}

func TestHalfARequestNeverReachesTheService(t *testing.T) {
	l := startLedger(t, time.Hour, time.Hour, nil)
	conn, err := net.Dial("tcp", l.front.Listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()

	fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: x\r\nFencing-Token: ledger#33\r\nContent-Length: 8\r\n\r\nhalf")
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	answer, _ := io.ReadAll(conn)
	if !strings.HasPrefix(string(answer), "HTTP/1.1 400") || l.value.Load() != nil {
		t.Errorf("got %.20q, and the service has %v; want 400 and nothing", answer, l.value.Load())
	}

	wantError(t, "the next holder", l.put(t.Context(), 34, "new"), nil)
}

func TestServiceThatIsDownDoesNotCloseTheGuard(t *testing.T) {
	l := startLedger(t, time.Hour, time.Hour, nil)
	l.service.Close()
	for token := range fencing.Token(2) {
		if err := l.put(t.Context(), 33+token, "new"); !strings.Contains(fmt.Sprint(err), "status 500") {
			t.Errorf("got %v, want the proxy's 500", err)
		}
	}
}
