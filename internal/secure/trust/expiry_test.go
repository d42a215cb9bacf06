package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestExpiryOfChains(t *testing.T) {
	chain := func(ends ...int64) (certs []*x509.Certificate) {
		for _, end := range ends {
			certs = append(certs, &x509.Certificate{NotAfter: time.Unix(end, 0)})
		}
		return certs
	}

	if got := expiryOf([][]*x509.Certificate{chain(9, 3), chain(9, 5, 7), chain(9, 8, 4)}).Unix(); got != 5 {
		t.Errorf("got %d, want 5: the first expiry in the chain that lasts longest", got)
	}
}

// The timer is late if the clock was set forward, or the host was suspended.
func TestNoDataPassesWhileTheTimerIsLate(t *testing.T) {
	for name, transfer := range map[string]func(net.Conn, []byte) (int, error){"read": net.Conn.Read, "write": net.Conn.Write} {
		server, client := net.Pipe()
		go func() { _, _ = client.Write([]byte("request")) }()
		go func() { _, _ = client.Read(make([]byte, 8)) }()
		conn := &expiringConn{Conn: server}
		conn.expiry.Store(new(time.Now().Add(-time.Second)))

		if n, err := transfer(conn, make([]byte, 8)); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: got %d bytes, %v, want a closed connection", name, n, err)
		}
		_ = client.Close()
	}
}

// A timer that ran on would keep a closed connection in memory until its certificate expires.
func TestClosedConnectionKeepsNoTimer(t *testing.T) {
	state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{NotAfter: time.Now().Add(time.Hour)}}}}
	server, client := net.Pipe()
	defer client.Close()
	conn := &expiringConn{Conn: server}

	require.NoError(t, conn.noteExpiry(state))
	require.NoError(t, conn.Close())
	if conn.timer.Stop() {
		t.Error("after Close: got a running timer, want none")
	}

	require.NoError(t, conn.noteExpiry(state))
	if conn.timer.Stop() {
		t.Error("after a handshake that ends later than Close: got a running timer, want none")
	}
}
