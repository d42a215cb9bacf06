//go:build system

package httpfence_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// slowListener blocks reads on the first connection until release is closed.
type slowListener struct {
	net.Listener
	slow    atomic.Value // the address of that connection's client
	release chan struct{}
}

func (l *slowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil && l.slow.CompareAndSwap(nil, conn.RemoteAddr().String()) {
		conn = slowConn{conn, l.release}
	}
	return conn, err
}

type slowConn struct {
	net.Conn
	release chan struct{}
}

func (c slowConn) Read(b []byte) (int, error) { <-c.release; return c.Conn.Read(b) }

// startProxy starts an HAProxy that resends a request to the same service after three
// seconds without an answer.
func startProxy(t *testing.T, service string) (addr string) {
	t.Helper()
	program, err := exec.LookPath("haproxy")
	if err != nil {
		skip.Test(t, "no HAProxy here: apt-get install haproxy")
	}

	config := filepath.Join(t.TempDir(), "haproxy.cfg")
	text := fmt.Sprintf("defaults\n mode http\n timeout connect 30s\n timeout client 30s\n timeout server 3s\n"+
		" retries 10\n retry-on all-retryable-errors\nlisten service\n bind fd@3\n server one %s\n", service)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	socket, err := listener.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	proxy := exec.CommandContext(t.Context(), program, "-db", "-f", config)
	proxy.ExtraFiles = []*os.File{socket}
	proxy.Stdout, proxy.Stderr = t.Output(), t.Output()
	if err := proxy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = proxy.Wait() }) // the end of the test's context has killed it
	return listener.Addr().String()
}

// A real proxy resends a request when the service is slow to answer. The original is
// still in flight when the holder's next write is acknowledged.
func TestProxyRepeatsAWrite(t *testing.T) {
	var value atomic.Value
	late := make(chan struct{})
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	handler := httpfence.Handler(always, fence, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		value.Store(string(body))
	}))

	listener := &slowListener{release: make(chan struct{})}
	service := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r)
		if r.RemoteAddr == listener.slow.Load() {
			close(late)
		}
	}))
	listener.Listener = service.Listener
	service.Listener = listener
	service.Start()
	defer service.Close()
	proxy := startProxy(t, service.Listener.Addr().String())

	client := &http.Client{Transport: httpfence.Transport{}}
	ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: 33})
	put := func(text string) {
		t.Helper()
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+proxy, strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		wantStatus(t, resp, 200)
	}

	put("first")
	put("second")

	close(listener.release)
	<-late
	if got := value.Load(); got != "second" {
		t.Errorf("the service holds %q: a duplicate of an earlier write landed after an acknowledged one", got)
	}
}
