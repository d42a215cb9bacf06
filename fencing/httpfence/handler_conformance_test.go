package httpfence_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/internal/adaptertest"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// service is a fenced store behind HTTP, and its client.
type service struct {
	server *httptest.Server
	client *http.Client
}

func startStore(t testing.TB, fence httpfence.Fence, handler http.HandlerFunc) *service {
	guard := func(r *http.Request) string { return r.PathValue("guard") }
	mux := http.NewServeMux()
	mux.Handle("/{guard}/{key}", httpfence.Handler(guard, fence, handler))
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return &service{server: server, client: &http.Client{Transport: httpfence.Transport{}}}
}

// A POST stands in for an Advance: any request would do.
var methods = map[fencingtest.Kind]string{fencingtest.Read: http.MethodGet, fencingtest.Write: http.MethodPut,
	fencingtest.Delete: http.MethodDelete, fencingtest.Advance: http.MethodPost}

func (s *service) Do(ctx context.Context, op fencingtest.Op) (string, error) {
	if op.Sequencer != (fencing.Sequencer{}) {
		ctx = fencing.NewContext(ctx, op.Sequencer)
	}
	place := fmt.Sprintf("%s/%s/%s", s.server.URL, url.PathEscape(op.Guard), op.Key)
	req, err := http.NewRequestWithContext(ctx, methods[op.Kind], place, strings.NewReader(op.Value))
	if err != nil {
		return "", err
	}
	if op.Text != "" {
		req.Header.Set(httpfence.Header, op.Text)
	}

	resp, err := s.client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	if err := httpfence.Error(resp); err != nil {
		return "", err
	}
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = errors.Join(err, errors.New(resp.Status))
	}
	return string(body), err
}

// inMemory is a service without a database.
func inMemory(t testing.TB, verify fencingtest.Verify) fencingtest.Resource {
	if verify == nil {
		verify = memfence.Unverified
	}
	var data sync.Map
	return startStore(t, memfence.New(memfence.Config{Verify: verify}), func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case http.MethodGet:
			value, _ := data.LoadOrStore(r.URL.Path, "")
			io.WriteString(w, value.(string))
		case http.MethodPut:
			value, err := io.ReadAll(r.Body)
			if err != nil {
				http.Error(w, "", http.StatusBadRequest)
				return
			}
			data.Store(r.URL.Path, string(value))
		case http.MethodDelete:
			data.Delete(r.URL.Path)
		}
	})
}

func TestConformance(t *testing.T) {
	fencingtest.Run(t, fencingtest.Harness{
		Open:    inMemory,
		Without: map[fencingtest.Capability]string{fencingtest.Restarts: "the fence dies with the process"},
	})
}

func TestService(t *testing.T) {
	direct := func(_ testing.TB, h http.Handler) http.Handler { return h }
	for name, c := range map[string]struct {
		inside func(testing.TB, http.Handler) http.Handler // what is between the fence and the handler
		http2  bool
	}{
		"HTTP1":          {inside: direct},
		"HTTP2":          {inside: direct, http2: true},
		"TimeoutHandler": {inside: func(_ testing.TB, h http.Handler) http.Handler { return http.TimeoutHandler(h, time.Hour, "") }},
		"ReverseProxy":   {inside: func(t testing.TB, h http.Handler) http.Handler { return proxyTo(t, h) }},
	} {
		startService := func(
			t testing.TB, fence *memfence.Fence, guard string, handle adaptertest.ServiceHandler,
		) adaptertest.ServiceCaller {
			fenced := httpfence.Handler(func(*http.Request) string { return guard }, fence, c.inside(t, byLines(handle)))
			server := httptest.NewUnstartedServer(fenced)
			if c.http2 {
				server.EnableHTTP2 = true
				server.StartTLS()
			} else {
				server.Start()
			}
			t.Cleanup(server.Close)
			return func(ctx context.Context, parts <-chan string) error { return postLines(ctx, server, parts) }
		}

		t.Run(name, func(t *testing.T) {
			t.Parallel()
			adaptertest.RunService(t, adaptertest.Service{Start: startService})
		})
	}
}

// proxyTo starts a backend, and returns a plain proxy for it.
func proxyTo(t testing.TB, h http.Handler) *httputil.ReverseProxy {
	backend := httptest.NewServer(h)
	t.Cleanup(backend.Close)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend.Listener.Addr().String()})
	// Closing any test server closes the idle connections of the default transport. That breaks the request of a parallel
	// test if its answer has no body, because such a connection counts as idle just before the answer is handed over.
	proxy.Transport = backend.Client().Transport
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	return proxy
}

// byLines passes each line of the request's body to handle as one part.
func byLines(handle adaptertest.ServiceHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		lines := bufio.NewReader(r.Body)
		err := handle(r.Context(), func() (string, error) {
			line, err := lines.ReadString('\n')
			return strings.TrimSpace(line), err
		})
		if err != nil {
			httpfence.WriteError(w, err)
		}
	}
}

func postLines(ctx context.Context, server *httptest.Server, parts <-chan string) error {
	body, sender := io.Pipe()
	defer body.Close()
	go func() {
		for {
			select {
			case part, ok := <-parts:
				if !ok {
					sender.Close()
					return
				}
				fmt.Fprintln(sender, part)
			case <-ctx.Done():
				sender.CloseWithError(ctx.Err())
				return
			}
		}
	}()

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, body)
	if err != nil {
		return err
	}

	resp, err := (&http.Client{Transport: httpfence.Transport{Base: server.Client().Transport}}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return httpfence.Error(resp)
}
