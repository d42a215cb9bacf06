package main

import (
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
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/test/require"
)

// ledger is a service behind the proxy that stores one value. It pauses before it stores "old".
type ledger struct {
	service, front *httptest.Server
	value          atomic.Value
	paused, stored chan struct{}
	resume         context.CancelFunc
}

// start serves a ledger, which calls fault before it pauses.
func start(t *testing.T, settle time.Duration, fault func(http.ResponseWriter)) *ledger {
	pause, resume := context.WithCancel(t.Context())
	l := &ledger{paused: make(chan struct{}), stored: make(chan struct{}), resume: resume}
	l.service = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
	p := &proxy{service: target, lock: "ledger", timeout: time.Second, settle: settle, running: t.Context()}
	l.front = httptest.NewServer(p.handler(memfence.New(memfence.Config{MaxWait: 20 * time.Millisecond})))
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
	return httpfence.Error(resp)
}

func want(t *testing.T, what string, err, want error) {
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

func TestGuardStaysClosedWhileTheServiceMayWork(t *testing.T) {
	answerEarly := func(w http.ResponseWriter) { w.(http.Flusher).Flush() }
	for name, c := range map[string]struct {
		fault   func(http.ResponseWriter)
		hangsUp bool
		settle  time.Duration
		opens   bool
	}{
		"the caller times out":           {fault: func(http.ResponseWriter) {}, opens: true},
		"the caller hangs up":            {fault: answerEarly, hangsUp: true, opens: true},
		"the connection breaks":          {fault: breakConnection},
		"the answer breaks":              {fault: func(w http.ResponseWriter) { answerEarly(w); breakConnection(w) }},
		"a second proxy gives up":        {fault: func(w http.ResponseWriter) { w.WriteHeader(504); answerEarly(w) }},
		"it breaks, and there's a limit": {fault: breakConnection, hangsUp: true, settle: 2 * time.Second, opens: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := start(t, c.settle, c.fault)
			ctx, hangUp := context.WithCancel(t.Context())
			defer hangUp()
			older := make(chan error, 1)
			go func() { older <- l.put(ctx, 33, "old") }()
			<-l.paused
			if c.hangsUp {
				hangUp()
			}
			want(t, "the older holder", <-older, fencing.ErrUncertain)
			want(t, "the newer holder, while the service works", l.put(t.Context(), 34, "new"), fencing.ErrUnavailable)
			l.resume()
			<-l.stored
			if !c.opens {
				want(t, "the newer holder, later", l.put(t.Context(), 34, "new"), fencing.ErrUnavailable)
				return
			}
			require.Eventually(t, 15*time.Second, time.Millisecond, "the newer holder gets in", func() bool {
				return l.put(t.Context(), 34, "new") == nil
			})
			want(t, "the older holder again", l.put(t.Context(), 33, "late"), fencing.ErrStale)
			if got := l.value.Load(); got != "new" {
				t.Errorf("the service has %q, want the newer holder's value", got)
			}
		})
	}
}

func TestHalfARequestNeverReachesTheService(t *testing.T) {
	l := start(t, 0, nil)
	conn, err := net.Dial("tcp", l.front.Listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: x\r\nFencing-Token: ledger#33\r\nContent-Length: 8\r\n\r\nhalf")
	require.NoError(t, conn.(*net.TCPConn).CloseWrite())
	answer, _ := io.ReadAll(conn)
	if !strings.HasPrefix(string(answer), "HTTP/1.1 400") || l.value.Load() != nil {
		t.Errorf("got %.20q, and the service has %v; want 400 and nothing", answer, l.value.Load())
	}
	want(t, "the next holder", l.put(t.Context(), 34, "new"), nil)
}

func TestServiceThatIsDownDoesNotCloseTheGuard(t *testing.T) {
	l := start(t, 0, nil)
	l.service.Close()
	for token := range fencing.Token(2) {
		if err := l.put(t.Context(), 33+token, "new"); !strings.Contains(fmt.Sprint(err), "502") {
			t.Errorf("got %v, want the proxy's 502", err)
		}
	}
}
