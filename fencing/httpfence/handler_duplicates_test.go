package httpfence_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// serveDuplicate answers one request with the given name.
func serveDuplicate(h http.Handler, method, token, name string) *http.Response {
	r := httptest.NewRequest(method, "/accounts/42", nil)
	r.Header.Set(httpfence.Header, token)
	r.Header.Set(httpfence.RequestHeader, name)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result()
}

func TestDuplicates(t *testing.T) {
	for name, fence := range map[string]httpfence.Fence{
		"fence in memory":      memfence.New(memfence.Config{Verify: memfence.Unverified}),
		"fence in the handler": httpfence.InHandler{},
	} {
		t.Run(name, func(t *testing.T) {
			runs := 0
			h := httpfence.Handler(always, fence, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { runs++ }))

			for i, c := range []struct {
				method, token, name string
				runs                int
				is                  error
			}{
				{"POST", "accounts/42#33", "a", 1, nil},
				{"POST", "accounts/42#33", "a", 1, fencing.ErrUncertain},
				{"POST", "accounts/42#33", "b", 2, nil},
				{"PUT", "accounts/42#33", "a", 2, fencing.ErrUncertain},
				{"GET", "accounts/42#33", "c", 3, nil},
				{"GET", "accounts/42#33", "c", 4, nil},
				{"POST", "accounts/42#33", "", 5, nil}, // from a client that does not name its requests
				{"POST", "accounts/42#33", "", 6, nil},
				{"POST", "accounts/42#34", "a", 7, nil}, // deliberately repeated, under a new lock
				{"POST", "accounts/42#33", "a", 7, fencing.ErrUncertain},
			} {
				resp := serveDuplicate(h, c.method, c.token, c.name)
				if err := httpfence.Error(resp); runs != c.runs || !errors.Is(err, c.is) {
					t.Errorf("%d: got %d runs, %s, %v, want %d, %v", i, runs, resp.Status, err, c.runs, c.is)
				}
			}
		})
	}
}

// A sender that saw the refusal may have moved on, so a duplicate is refused too, but the
// sender's own retry is not. If nobody saw the refusal, a duplicate is admitted.
func TestDuplicateOfARefusedRequest(t *testing.T) {
	err := errors.New("no quorum")
	fence := memfence.New(memfence.Config{Verify: func(context.Context, fencing.Sequencer) error { return err }})
	h := httpfence.Handler(always, fence, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))

	gone, cancel := context.WithCancel(t.Context())
	cancel()
	r := httptest.NewRequestWithContext(gone, http.MethodPost, "/accounts/42", nil)
	r.Header.Set(httpfence.Header, "accounts/42#33")
	r.Header.Set(httpfence.RequestHeader, "unheard")
	h.ServeHTTP(httptest.NewRecorder(), r)

	wantStatus(t, serveDuplicate(h, "POST", "accounts/42#33", "a"), 503)
	err = nil
	wantStatus(t, serveDuplicate(h, "POST", "accounts/42#33", "a"), 503)
	wantStatus(t, serveDuplicate(h, "POST", "accounts/42#33", "b"), 200)
	wantStatus(t, serveDuplicate(h, "POST", "accounts/42#33", "unheard"), 200)
}

// A duplicate is answered only after the original has finished, so the request has no effect
// after the answer.
func TestDuplicateWaitsForTheFirst(t *testing.T) {
	inside, resume := make(chan struct{}), make(chan struct{})
	var ended atomic.Bool
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	h := httpfence.Handler(always, fence, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(inside)
		<-resume
		ended.Store(true)
	}))

	first := make(chan *http.Response, 1)
	go func() { first <- serveDuplicate(h, "POST", "accounts/42#33", "a") }()
	<-inside

	copied := make(chan bool, 1)
	go func() {
		wantStatus(t, serveDuplicate(h, "POST", "accounts/42#33", "a"), 500)
		copied <- ended.Load()
	}()

	close(resume)
	if !<-copied {
		t.Error("the duplicate was answered while the first was at work")
	}
	wantStatus(t, <-first, 200)
}

func TestTransportNamesRequests(t *testing.T) {
	var names []string
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		names = append(names, r.Header.Get(httpfence.RequestHeader))
	}))
	defer server.Close()

	client := &http.Client{Transport: httpfence.Transport{}}
	fenced := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: 33})
	for ctx, name := range map[context.Context]string{fenced: "", t.Context(): "", context.WithValue(fenced, t, t): "mine"} {
		for range 2 {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, nil)
			if err != nil {
				t.Fatal(err)
			}
			if name != "" {
				req.Header.Set(httpfence.RequestHeader, name)
			}
			resp, err := client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
		}

		switch first, second := names[len(names)-2], names[len(names)-1]; {
		case name != "" && (first != name || second != name):
			t.Errorf("got %q and %q, want the name that the request has", first, second)
		case ctx == t.Context() && first+second != "":
			t.Errorf("without a sequencer: got %q and %q, want none", first, second)
		case ctx == fenced && (first == "" || first == second):
			t.Errorf("got %q and %q, want two names", first, second)
		}
	}
}
