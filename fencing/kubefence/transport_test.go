package kubefence

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// resending acts like an API server whose connection is lost after each request: it
// reads the body that net/http would send again.
type resending struct {
	refusals []string // of all requests but patches, until there are none left
	requests []string
}

func (s *resending) RoundTrip(r *http.Request) (*http.Response, error) {
	again, err := r.GetBody()
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(again)
	if err := errors.Join(err, again.Close(), r.Body.Close()); err != nil {
		return nil, err
	}
	s.requests = append(s.requests, fmt.Sprintf("%s %s %s", r.Method, r.URL.Path, body))
	code, answer := http.StatusOK, "{}"
	if len(s.refusals) > 0 && r.Method != http.MethodPatch {
		code, answer = http.StatusForbidden, fmt.Sprintf(`{"kind":"Status","apiVersion":"v1","message":"fencelock: %s first, as a#1 me"}`, s.refusals[0])
		s.refusals = s.refusals[1:]
	}
	return &http.Response{StatusCode: code, Body: io.NopCloser(strings.NewReader(answer))}, nil
}

// The write that raises the fence has its own body, even when resent. Deleting a
// collection needs one such write per object.
func TestClaim(t *testing.T) {
	const patch = ` {"metadata":{"annotations":{"fencelock.dev/fence":"a#1 me"}}}`
	for _, test := range []struct {
		method, path string
		refusals     []string
		want         string
	}{
		{"PUT", "/pods/y/status", []string{"not-claimed/status: write to the object itself"},
			"PUT /pods/y/status body, PATCH /pods/y" + patch + ", PUT /pods/y/status body"},
		{"DELETE", "/pods", []string{"not-claimed: write to x", "not-claimed: write to y"},
			"DELETE /pods body, PATCH /pods/x" + patch + ", DELETE /pods body, PATCH /pods/y" + patch + ", DELETE /pods body"},
	} {
		server := &resending{refusals: test.refusals}
		term := func() fencing.Sequencer { return fencing.Sequencer{Lock: "a", Token: 1} }
		r, err := http.NewRequestWithContext(t.Context(), test.method, "http://server"+test.path, strings.NewReader("body"))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := transport{next: server, term: term}.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if got := strings.Join(server.requests, ", "); got != test.want || resp.StatusCode != http.StatusOK {
			t.Errorf("got %d after %s, want %s", resp.StatusCode, got, test.want)
		}
	}
}
