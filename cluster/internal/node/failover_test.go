package node

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/internal/lookup"
	"github.com/fencelock/fencelock/internal/test/nameserver"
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
		if got := probe(t.Context(), lookup.NewCache(t.Context(), tt.heartbeat), tt.urls, transport.TLSInfo{}, tt.heartbeat); got != tt.want {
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

		addresses := lookup.NewCache(t.Context(), time.Minute)
		got := probe(t.Context(), addresses, []string{"http://leader.test:2380"}, transport.TLSInfo{}, 500*time.Millisecond)
		if got != want {
			t.Errorf("silent: %t: got the result %d, want %d", silent, got, want)
		}
	}
}

// A peer whose address is known is probed there, so its silence is noticed while the name server fails too.
func TestProbeAtTheLastKnownAddress(t *testing.T) {
	var silent atomic.Bool
	peer := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if silent.Load() {
			<-r.Context().Done()
		}
	}))
	defer peer.Close()
	urls := []string{strings.Replace(peer.URL, "127.0.0.1", "leader.test", 1)}

	names := nameserver.Start(t)
	names.Set("leader.test", "127.0.0.1")
	addresses := lookup.NewCache(t.Context(), time.Millisecond)
	if got := probe(t.Context(), addresses, urls, transport.TLSInfo{}, time.Minute); got != mayBeAlive {
		t.Fatalf("got the result %d, want %d", got, mayBeAlive)
	}

	silent.Store(true)
	for _, mode := range []nameserver.Mode{nameserver.Fail, nameserver.Hang} {
		names.SetMode(mode)
		if got := probe(t.Context(), addresses, urls, transport.TLSInfo{}, 50*time.Millisecond); got != timedOut {
			t.Errorf("mode %d: got the result %d, want %d", mode, got, timedOut)
		}
	}
}
