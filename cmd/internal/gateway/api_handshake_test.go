package gateway

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A client that is starved of processor time takes long for its handshake, and again for its first request.
func TestSlowHandshakeIsNotCutShort(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	certified.Close()

	synctest.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(1 << 16)
		server := Server(http.NotFoundHandler())
		server.ErrorLog = log.New(io.Discard, "", 0)
		go func() { _ = server.Serve(tls.NewListener(listener, certified.TLS)) }()
		defer server.Close()

		slow := tls.Client(require.Must(listener.Dial())(t), &tls.Config{InsecureSkipVerify: true})
		defer slow.Close()
		time.Sleep(time.Minute)
		require.NoError(t, slow.HandshakeContext(t.Context()))
		time.Sleep(time.Minute)
		require.Must(fmt.Fprint(slow, "GET / HTTP/1.1\r\nHost: member\r\n\r\n"))(t)
		response := require.Must(http.ReadResponse(bufio.NewReader(slow), nil))(t)
		require.NoError(t, response.Body.Close())

		silent := require.Must(listener.Dial())(t)
		defer silent.Close()
		began := time.Now()
		require.Must(io.ReadAll(silent))(t)
		if got := time.Since(began); got != idleTimeout {
			t.Errorf("got a silent connection closed after %v, want %v", got, idleTimeout)
		}
	})
}
