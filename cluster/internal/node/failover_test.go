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
	dead := peer(nil)
	dead.Close()

	for _, tt := range []struct {
		name      string
		urls      []string
		heartbeat time.Duration
		want      bool
	}{
		{"it answers", []string{alive.URL}, time.Minute, false},
		{"it answers at its second address", []string{dead.URL, alive.URL}, time.Minute, false},
		{"it refuses", []string{dead.URL}, time.Minute, true},
		{"a proxy answers for it", []string{proxy.URL}, time.Minute, true},
		{"it is silent", []string{silent.URL}, 10 * time.Millisecond, true},
	} {
		if got := failsProbe(t.Context(), tt.urls, transport.TLSInfo{}, tt.heartbeat); got != tt.want {
			t.Errorf("%s: got failsProbe = %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestProbeWithASlowNameServer(t *testing.T) {
	resolver := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = resolver })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		<-t.Context().Done()
		return nil, net.ErrClosed
	}}

	if failsProbe(t.Context(), []string{"http://leader.test:2380"}, transport.TLSInfo{}, 500*time.Millisecond) {
		t.Error("got a failed probe, want no verdict")
	}
}
