package trust

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// TLS checks a client's certificate only during the handshake, but a connection can last forever.
// So a server closes each connection when the certificate that it was opened with expires.
//
// This happens below TLS, so it covers every protocol, every request and both directions of every
// stream, with or without users. It is also what a correct client needs. An error response would
// leave the client on a connection that can never work again, whereas a closed connection makes it
// redial with its current certificate. If that has also expired, the handshake fails and says so.
//
// A timer closes the connection, which also cancels the requests that are waiting on it. Timers ignore a clock that is
// set forward, and may stand still while the host is suspended, so each read and write checks the wall clock as well.

// Expiring prepares an accepted connection for a handshake with the settings of [Reloader.ServerConfig].
func Expiring(accepted net.Conn) net.Conn { return &expiringConn{Conn: accepted} }

// ExpiringListener applies [Expiring] to the connections of a listener.
func ExpiringListener(l net.Listener) net.Listener { return expiringListener{l} }

type expiringListener struct{ net.Listener }

func (l expiringListener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return Expiring(accepted), nil
}

// expiringConn stops passing data once the client's certificate has expired.
type expiringConn struct {
	net.Conn
	expiry atomic.Pointer[time.Time] // nil unless the client has presented a certificate

	mu     sync.Mutex
	timer  *time.Timer
	closed bool
}

// noteExpiry is the connection's [tls.Config.VerifyConnection].
func (c *expiringConn) noteExpiry(state tls.ConnectionState) error {
	if len(state.VerifiedChains) == 0 {
		return nil
	}

	expiry := expiryOf(state.VerifiedChains)
	c.expiry.Store(&expiry)

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.timer = time.AfterFunc(time.Until(expiry), func() { _ = c.Close() })
	}
	return nil
}

// expiryOf returns the time at which the last of the chains expires. A chain expires as soon as any of its certificates does.
func expiryOf(chains [][]*x509.Certificate) (latest time.Time) {
	for _, chain := range chains {
		earliest := chain[0].NotAfter
		for _, issuer := range chain[1:] {
			if issuer.NotAfter.Before(earliest) {
				earliest = issuer.NotAfter
			}
		}
		if earliest.After(latest) {
			latest = earliest
		}
	}
	return latest
}

// closeIfExpired reports whether the certificate has expired, and closes the connection if so.
func (c *expiringConn) closeIfExpired() bool {
	expiry := c.expiry.Load()
	if expiry == nil || !time.Now().After(*expiry) {
		return false
	}
	_ = c.Close()
	return true
}

func (c *expiringConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.closeIfExpired() { // check after the read, which may have blocked for a long time
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *expiringConn) Write(b []byte) (int, error) {
	if c.closeIfExpired() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}

func (c *expiringConn) Close() error {
	c.mu.Lock()
	c.closed = true
	if c.timer != nil {
		c.timer.Stop()
	}
	c.mu.Unlock()
	return c.Conn.Close()
}

// NetConn returns the underlying connection, as the method of [tls.Conn] does.
func (c *expiringConn) NetConn() net.Conn { return c.Conn }
