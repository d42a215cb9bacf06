package node

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

func TestProbe(t *testing.T) {
	peer := func(handler http.HandlerFunc) *httptest.Server {
		server := httptest.NewServer(handler)
		t.Cleanup(server.Close)
		return server
	}
	alive := peer(func(http.ResponseWriter, *http.Request) {})
	proxy := peer(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	silent := peer(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	untrusted := httptest.NewTLSServer(nil)
	defer untrusted.Close()
	dead := peer(nil)
	dead.Close()

	for _, tt := range []struct {
		name      string
		urls      []string
		heartbeat time.Duration
		want      probeResult
	}{
		{"it answers", []string{alive.URL}, time.Minute, mayBeAlive},
		{"it answers at its second address", []string{dead.URL, alive.URL}, time.Minute, mayBeAlive},
		{"it refuses", []string{dead.URL}, time.Minute, failed},
		{"a proxy answers for it", []string{proxy.URL}, time.Minute, failed},
		{"it is silent", []string{silent.URL}, 10 * time.Millisecond, timedOut},
		{"its certificate is bad", []string{untrusted.URL}, time.Minute, failed},
	} {
		if got := probe(t.Context(), tt.urls, transport.TLSInfo{}, tt.heartbeat); got != tt.want {
			t.Errorf("%s: got the result %d, want %d", tt.name, got, tt.want)
		}
	}
}

// Neither a silent name server nor one that fails makes a probe count as timed out.
func TestProbeWithoutANameServer(t *testing.T) {
	resolver := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = resolver })

	for silent, want := range map[bool]probeResult{true: mayBeAlive, false: failed} {
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
			if silent {
				<-t.Context().Done()
			}
			return nil, net.ErrClosed
		}}

		got := probe(t.Context(), []string{"http://leader.test:2380"}, transport.TLSInfo{}, 500*time.Millisecond)
		if got != want {
			t.Errorf("silent: %t: got the result %d, want %d", silent, got, want)
		}
	}
}
