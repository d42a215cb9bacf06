package httpfence_test

import (
	"context"
	"errors"
	"fmt"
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

// put sends a value under a token of lock "a".
func put(ctx context.Context, url string, token fencing.Token, value string) error {
	ctx = fencing.NewContext(ctx, fencing.Sequencer{Lock: "a", Token: token})
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, url, strings.NewReader(value))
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

// A client abandons a request that is waiting for an older one. It must not be admitted
// later, after the client's next request.
func TestClientThatLeavesWhileItWaits(t *testing.T) {
	entered, release, gone := make(chan string, 3), make(chan struct{}), make(chan struct{})
	fenced := httpfence.Handler(func(*http.Request) string { return "a" }, memfence.New(memfence.Config{Verify: memfence.Unverified}),
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			value, _ := io.ReadAll(r.Body)
			entered <- string(value)
			if string(value) == "old" {
				<-release
			}
		}))

	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/first" {
			time.AfterFunc(100*time.Millisecond, leave) // by then it is waiting
			defer close(gone)
		}
		fenced.ServeHTTP(w, r)
	}))
	defer s.Close()

	old := make(chan error, 1)
	go func() { old <- put(t.Context(), s.URL, 5, "old") }()
	<-entered

	if err := put(ctx, s.URL+"/first", 6, "first"); err == nil {
		t.Fatal("the first write was let in beside the older holder's")
	}
	select {
	case <-gone:
	case <-time.After(10 * time.Second):
		t.Error("the server has not noticed that the client left")
	}

	close(release)
	if err := put(t.Context(), s.URL, 6, "second"); err != nil {
		t.Fatal(err)
	}
	<-old
	if got := <-entered; got != "second" {
		t.Errorf("%q was let in, want the second write alone", got)
	}
}

// A client stalls while it sends its request or reads the response. The server has no timeouts, but
// the next holder is admitted, and the stalled client does not get a successful response.
func TestClientThatStandsStill(t *testing.T) {
	const upload = "PUT / HTTP/1.1\r\nHost: x\r\nFencing-Token: a#5\r\nContent-Length: 100000\r\n\r\nhalf"
	const download = "GET / HTTP/1.1\r\nHost: x\r\nFencing-Token: a#5\r\n\r\n"

	for name, c := range map[string]struct {
		request   string
		wrapped   bool // in middleware that hides the connection's deadlines
		recovered bool
	}{
		"upload":                       {request: upload},
		"download":                     {request: download},
		"wrapped upload":               {request: upload, wrapped: true},
		"wrapped download":             {request: download, wrapped: true},
		"recovered upload":             {request: upload, recovered: true},
		"wrapped and recovered upload": {request: upload, wrapped: true, recovered: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			entered := make(chan struct{}, 2)
			h := httpfence.Handler(func(*http.Request) string { return "a" }, memfence.New(memfence.Config{Verify: memfence.Unverified}),
				http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					defer r.Body.Close()
					entered <- struct{}{}
					_, err := io.Copy(io.Discard, r.Body)
					for err == nil && r.Method == http.MethodGet {
						_, err = w.Write(make([]byte, 1<<20))
					}
				}))

			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if c.wrapped {
					w = struct{ http.ResponseWriter }{w}
				}
				if c.recovered {
					defer func() { _ = recover() }()
				}
				h.ServeHTTP(w, r)
			}))
			defer s.Close()

			conn, err := net.Dial("tcp", s.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprint(conn, c.request)
			<-entered

			wantStatus(t, serve(h, "a#6"), 200)
			if c.request == upload {
				_ = conn.(*net.TCPConn).CloseWrite()
				if answer, _ := io.ReadAll(conn); len(answer) > 0 && !strings.HasPrefix(string(answer), "HTTP/1.1 500") {
					t.Errorf("the client that was cut off got %.20q, want no answer or a 500", answer)
				}
			}
		})
	}
}

// A request is canceled when its caller hangs up or a newer holder arrives, unless it is a write behind a memfence.Fence.
func TestWhichRequestsAreCanceled(t *testing.T) {
	for _, c := range []struct {
		method                         string
		inHandler, overtaken, canceled bool
	}{
		{method: http.MethodGet, canceled: true},
		{method: http.MethodGet, overtaken: true, canceled: true},
		{method: http.MethodPut, inHandler: true, canceled: true},
		{method: http.MethodPut},
		{method: http.MethodPut, overtaken: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var fence httpfence.Fence = memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
			if c.inHandler {
				fence = httpfence.InHandler{}
			}

			ctx, hangUp := context.WithCancel(t.Context())
			defer hangUp()
			r := httptest.NewRequestWithContext(ctx, c.method, "/", nil)
			r.Header.Set(httpfence.Header, guard+"#33")
			r.Header.Set("Grpc-Timeout", "1S")

			httpfence.Handler(always, fence, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if c.overtaken {
					_, _, _ = fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 34})
				} else {
					hangUp()
				}
				<-memfence.StopRequested(r.Context())
				synctest.Wait()

				if err := r.Context().Err(); (err != nil) != c.canceled {
					t.Errorf("%+v: the context has %v", c, err)
				}
				if timeout := r.Header.Get("Grpc-Timeout"); (timeout != "") != c.canceled {
					t.Errorf("%+v: the request has the timeout %q", c, timeout)
				}
				w.WriteHeader(http.StatusInternalServerError) // a canceled read that reported success would be aborted
			})).ServeHTTP(httptest.NewRecorder(), r)
		})
	}
}

// A redirected write is a success only if it was repeated at the new address.
func TestRedirectedWrite(t *testing.T) {
	for _, c := range []struct {
		status int
		body   io.Reader
		want   error
	}{
		{http.StatusTemporaryRedirect, strings.NewReader("90"), nil},
		{http.StatusTemporaryRedirect, io.MultiReader(strings.NewReader("cannot be sent twice")), fencing.ErrUncertain},
		{http.StatusMovedPermanently, strings.NewReader("90"), fencing.ErrUncertain},
		{http.StatusSeeOther, strings.NewReader("90"), fencing.ErrUncertain},
	} {
		mux := http.NewServeMux()
		mux.Handle("/old", http.RedirectHandler("/new", c.status))
		mux.HandleFunc("/new", func(http.ResponseWriter, *http.Request) {})
		s := httptest.NewServer(mux)
		t.Cleanup(s.Close)

		resp, err := s.Client().Post(s.URL+"/old", "text/plain", c.body)
		if err != nil {
			t.Fatal(err)
		}
		if err := httpfence.Error(resp); !errors.Is(err, c.want) {
			t.Errorf("%d: got %v, want %v", c.status, err, c.want)
		}
		resp.Body.Close()
	}
}

// slowFence admits everything, but only after the body of the request has been read ahead.
type slowFence struct {
	httpfence.InHandler
}

func (f slowFence) Enter(ctx context.Context, guard string, seq fencing.Sequencer) (context.Context, func(), error) {
	<-time.After(time.Second)
	return f.InHandler.Enter(ctx, guard, seq)
}

// cutOnce fails once and then reports its end, as net/http's body does if it was cut short.
type cutOnce struct{ failed bool }

func (c *cutOnce) Read([]byte) (int, error) {
	if c.failed {
		return 0, io.EOF
	}
	c.failed = true
	return 0, io.ErrUnexpectedEOF
}

func TestBodyOfARequestThatWaited(t *testing.T) {
	large := strings.Repeat("0123456789", 10000)
	synctest.Test(t, func(t *testing.T) {
		open, sender := io.Pipe()
		defer sender.Close()

		for name, c := range map[string]struct {
			body io.Reader
			read int64
			want string
			err  error
		}{
			"complete":  {strings.NewReader("balance=1000"), 99, "balance=1000", nil},
			"large":     {strings.NewReader(large), 1 << 20, large, nil},
			"cut short": {io.MultiReader(strings.NewReader("balance=10"), &cutOnce{}), 99, "balance=10", io.ErrUnexpectedEOF},
			"streamed":  {io.MultiReader(strings.NewReader("first"), open), 5, "first", nil},
		} {
			r := httptest.NewRequest(http.MethodPut, "/", c.body)
			r.Header.Set(httpfence.Header, guard+"#33")
			w := httptest.NewRecorder()
			httpfence.Handler(always, slowFence{}, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if got, err := io.ReadAll(io.LimitReader(r.Body, c.read)); string(got) != c.want || err != c.err {
					t.Errorf("%s: got %.20q (%d bytes), %v, want %.20q (%d), %v", name, got, len(got), err, c.want, len(c.want), c.err)
				}
			})).ServeHTTP(w, r)
			wantStatus(t, w.Result(), 200)
		}
	})
}

// A write is answered with a redirect, and a newer holder arrives before the caller follows it.
func TestRefusalAfterARedirect(t *testing.T) {
	h := httpfence.Handler(func(*http.Request) string { return "a" }, memfence.New(memfence.Config{Verify: memfence.Unverified}),
		http.RedirectHandler("/result", http.StatusTemporaryRedirect))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/result" {
			serve(h, "a#6")
		}
		h.ServeHTTP(w, r)
	}))
	defer s.Close()

	if err := put(t.Context(), s.URL, 5, "debit"); !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrUncertain", err)
	}
}
