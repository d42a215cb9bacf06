package bootstrap

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// These are the possible responses at a peer's address.
func TestAsk(t *testing.T) {
	answers := func(a Answer) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(a) }
	}
	etcd := http.NewServeMux()
	etcd.HandleFunc("/members", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Etcd-Cluster-ID", "c1") })

	for _, test := range []struct {
		name        string
		handler     http.Handler
		incarnation string
		cluster     string
		err         string
	}{
		{"a member", answers(Answer{Protocol: protocol, IncarnationID: "b"}), "b", "", ""},
		{"etcd", etcd, "", "c1", ""},
		{"another version", answers(Answer{Protocol: protocol + 1, IncarnationID: "b"}),
			"", "", "another version of fencelock"},
		{"a web server", http.NotFoundHandler(), "", "", "HTTP status 404"},
		{"a server that sends elsewhere", http.RedirectHandler("http://192.0.2.1/", http.StatusFound), "", "", "HTTP status 302"},
		{"JSON of something else", answers(Answer{}), "", "", "something other than fencelock"},
		{"silence", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }), "", "", "deadline exceeded"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := httptest.NewServer(test.handler)
			defer s.Close()
			timeout := time.Minute
			if test.name == "silence" {
				timeout = time.Second
			}

			h := askOnce(t, "http://127.0.0.1:1,"+s.URL, timeout) // port 1 is unused
			switch {
			case test.incarnation != "" && (h.Answer == nil || h.Answer.IncarnationID != test.incarnation):
				t.Errorf("got %+v, want the answer of %s", h, test.incarnation)
			case h.Cluster != test.cluster:
				t.Errorf("got cluster %q, want %q", h.Cluster, test.cluster)
			case test.err != "" && (h.Err == nil || !strings.Contains(h.Err.Error(), test.err)):
				t.Errorf("got %v, want %q", h.Err, test.err)
			}
		})
	}
}

// A running member of an older release counts with the quota 0. One that is not running does not count.
func TestQuotas(t *testing.T) {
	etcd := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X-Etcd-Cluster-ID", "c1") })
	var members []string
	for _, handler := range []http.Handler{WithQuota(64<<20, etcd), etcd, http.NotFoundHandler()} {
		s := httptest.NewServer(handler)
		defer s.Close()
		members = append(members, s.URL)
	}

	heard := map[string]Heard{}
	for _, member := range members {
		heard[member] = askOnce(t, member, time.Minute)
	}
	if got, want := slices.Sorted(slices.Values(quotasOf(heard))), []int64{0, 64 << 20}; !slices.Equal(got, want) {
		t.Errorf("got the quotas %v, want %v", got, want)
	}
	if got, err := Quotas(t.Context(), members[2:], transport.TLSInfo{}); err == nil {
		t.Errorf("got the quotas %v without a running member, want an error", got)
	}
}

// If only one side uses TLS, both sides report the likely reason.
func TestAskWithTLSOnOneSide(t *testing.T) {
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	hangsUp := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer hangsUp.Close() // like etcd's listeners with TLS

	for name, url := range map[string]string{
		"https to a member without it": "https" + strings.TrimPrefix(plain.URL, "http"),
		"http to a member with it":     hangsUp.URL,
	} {
		if h := askOnce(t, url, time.Minute); h.Err == nil || !strings.Contains(h.Err.Error(), "TLS for peers") {
			t.Errorf("%s: got %v, want to read of TLS", name, h.Err)
		}
	}
}

func askOnce(t *testing.T, member string, timeout time.Duration) Heard {
	t.Helper()
	a, err := newAsker(transport.TLSInfo{}, Answer{Member: "me", Peers: []string{"me", member}})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return a.ask(ctx, member)
}
