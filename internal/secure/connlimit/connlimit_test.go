package connlimit

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// port is a listener of a pool.
type port struct {
	t *testing.T
	net.Listener
}

func listen(t *testing.T, p *Pool) port {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return port{t, p.Limit(l)}
}

func (p port) dial() net.Conn {
	c, err := net.Dial("tcp", p.Addr().String())
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = c.Close() })
	return c
}

// connect returns the server's end of a new connection, which has read a byte if speak is set.
func (p port) connect(speak bool) net.Conn {
	client := p.dial()
	server, err := p.Accept()
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = server.Close() })

	if speak {
		_, err := client.Write([]byte{0})
		require.NoError(p.t, err)
		_, err = server.Read(make([]byte, 1))
		require.NoError(p.t, err)
	}
	return server
}

func isClosed(c net.Conn) bool { return errors.Is(c.SetDeadline(time.Time{}), net.ErrClosed) }

func TestAFloodDisplacesItself(t *testing.T) {
	for _, speak := range []bool{false, true} {
		pool := New(8)
		flooded, other := listen(t, pool), listen(t, pool)
		trusted, kept := flooded.connect(speak), flooded.connect(speak)
		Trust(trusted.LocalAddr(), "ann")
		release := Keep(context.WithValue(t.Context(), http.LocalAddrContextKey, kept.LocalAddr()), "ann")
		honest := map[string]net.Conn{
			"trusted":    trusted,
			"kept":       kept,
			"other port": other.connect(speak),
			"unlike":     flooded.connect(!speak),
		}

		var flood []net.Conn
		for range 30 {
			flood = append(flood, flooded.connect(speak))
		}

		for name, c := range honest {
			if isClosed(c) {
				t.Errorf("a flood that speaks (%v) has displaced the connection %q", speak, name)
			}
		}
		if open := slices.DeleteFunc(slices.Clone(flood), isClosed); !slices.Equal(open, flood[26:]) {
			t.Errorf("got %d connections of the flood open, want the last 4", len(open))
		}

		release()
		for range 10 {
			flooded.connect(speak)
		}
		if !isClosed(kept) {
			t.Error("a connection is still protected after its request")
		}
	}
}

func TestOneUserCannotFillThePool(t *testing.T) {
	p := listen(t, New(8))
	logIn := func(user string, n int) (conns []net.Conn) {
		for range n {
			c := p.connect(true)
			Trust(c.LocalAddr(), user)
			conns = append(conns, c)
		}
		return conns
	}

	for range 2 { // connections that are closed give their share back
		ann := logIn("ann", 7)
		if slices.ContainsFunc(ann, isClosed) {
			t.Fatal("a connection was closed although the pool had room")
		}

		Trust(ann[6].LocalAddr(), "ann")
		if got := p.Listener.(*listener).pool.protected; got != 4 {
			t.Fatalf("got %d protected connections of one user, want half of the pool", got)
		}

		bob := logIn("bob", 2)
		flood := logIn("ann", 30)
		if slices.ContainsFunc(slices.Concat(ann[:4], bob), isClosed) {
			t.Error("one user's flood has displaced a protected connection")
		}

		for _, c := range slices.Concat(ann, bob, flood) {
			_ = c.Close() // some are closed already
		}
	}
}

func TestAPoolOfTrustedConnectionsRefusesMore(t *testing.T) {
	p := listen(t, New(1))
	first := p.connect(true)
	Trust(first.LocalAddr(), "")

	accepted := make(chan error)
	go func() {
		c, err := p.Accept()
		if err == nil {
			err = c.Close()
		}
		accepted <- err
	}()
	if _, err := p.dial().Read(make([]byte, 1)); err == nil || isClosed(first) {
		t.Fatalf("the second connection: got %v, want it closed instead of the first", err)
	}

	require.NoError(t, first.Close())
	p.dial()
	require.NoError(t, <-accepted)
}

// A connection is protected until its last request ends. One that was refused protection gets it once there is room.
func TestProtectionComesAndGoes(t *testing.T) {
	pool := New(2) // One user's share is a single connection.
	p := listen(t, pool)
	first, second := p.connect(true), p.connect(true)
	keep := func(c net.Conn) (release func()) {
		return Keep(context.WithValue(t.Context(), http.LocalAddrContextKey, c.LocalAddr()), "ann")
	}
	wantProtected := func(when string, want int) {
		t.Helper()
		if pool.protected != want || pool.byUser["ann"] != want {
			t.Fatalf("%s: got %d protected connections, by user %v, want %d", when, pool.protected, pool.byUser, want)
		}
	}

	for range 2 {
		endOne, endOther := keep(first), keep(first)
		keep(second)()
		Trust(second.LocalAddr(), "ann")
		endOne()
		wantProtected("while one of two requests runs", 1)

		endOther()
		wantProtected("after both requests", 0)
	}

	end := keep(first)
	require.NoError(t, first.Close())
	end()
	wantProtected("after a request that has outlasted its connection", 0)

	Trust(second.LocalAddr(), "ann")
	keep(second)()
	wantProtected("once the user's share is free", 1)
}
