package netfault

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// end is one end of a connection through a proxy.
type end struct {
	*testing.T
	*net.TCPConn
}

func newConnection(t *testing.T) (p *Proxy, client, server end) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	p = New(t, listener.Addr().String())

	conn, err := net.Dial("tcp", p.Addr())
	require.NoError(t, err)
	accepted, err := listener.Accept()
	require.NoError(t, err)
	t.Cleanup(func() {
		conn.Close()
		accepted.Close()
	})
	return p, end{t, conn.(*net.TCPConn)}, end{t, accepted.(*net.TCPConn)}
}

func (e end) mustSend(text string) {
	e.Helper()
	if _, err := io.WriteString(e.TCPConn, text); err != nil {
		e.Fatalf("send %q: %v", text, err)
	}
}

// wantRead checks that want arrives next. If want is empty, it checks that nothing arrives for a moment.
func (e end) wantRead(want string) {
	e.Helper()
	if want == "" {
		e.wantError(os.ErrDeadlineExceeded, 100*time.Millisecond)
		return
	}

	e.SetReadDeadline(time.Now().Add(require.Timeout))
	got := make([]byte, len(want))
	if n, err := io.ReadFull(e.TCPConn, got); err != nil || string(got) != want {
		e.Fatalf("read %q, %v, want %q", got[:n], err, want)
	}
}

func (e end) wantError(want error, within time.Duration) {
	e.Helper()
	e.SetReadDeadline(time.Now().Add(within))
	if n, err := e.Read(make([]byte, 64)); !errors.Is(err, want) {
		e.Fatalf("read %d bytes, %v, want %v", n, err, want)
	}
}

func (e end) awaitBytes(wait func(context.Context, int64) error, n int) {
	e.Helper()
	ctx, cancel := context.WithTimeout(e.Context(), require.Timeout)
	defer cancel()
	require.NoError(e.T, wait(ctx, int64(n)))
}

// TestFaults checks what each fault lets through, and what arrives when the fault ends: everything that was held,
// in order and with the end of the stream, or a reset if anything was lost.
func TestFaults(t *testing.T) {
	for name, c := range map[string]struct {
		begin            func(*Proxy)
		request, reply   string // that arrive during the fault
		later, laterDown string // that arrive when it ends
		reset            bool
	}{
		"Pass":          {(*Proxy).Pass, "ping", "pong", "", "", false},
		"Stall":         {(*Proxy).Stall, "", "", "ping", "pong", false},
		"StallReplies":  {(*Proxy).StallReplies, "ping", "", "", "pong", false},
		"StallRequests": {(*Proxy).StallRequests, "", "pong", "ping", "", false},
		"DropReplies":   {(*Proxy).DropReplies, "ping", "", "", "", true},
	} {
		for how, finish := range map[string]func(*Proxy){"Pass": (*Proxy).Pass, "Reset": (*Proxy).Reset} {
			t.Run(name+" until "+how, func(t *testing.T) {
				p, client, server := newConnection(t)
				client.mustSend("before")
				server.wantRead("before")

				c.begin(p)
				client.mustSend("ping")
				server.mustSend("pong")
				client.awaitBytes(p.AwaitUp, len("beforeping"))
				client.awaitBytes(p.AwaitDown, len("pong"))
				client.CloseWrite()
				client.wantRead(c.reply)
				if c.request != "" {
					server.wantRead(c.request)
				}

				finish(p)
				if c.reset || how == "Reset" {
					client.wantError(syscall.ECONNRESET, require.Timeout)
					if c.request == "" {
						server.wantError(syscall.ECONNRESET, require.Timeout)
					}
					return
				}

				if c.later != "" {
					server.wantRead(c.later)
				}
				server.wantError(io.EOF, require.Timeout)
				if c.laterDown != "" {
					client.wantRead(c.laterDown)
				}
			})
		}
	}
}

func TestDisconnect(t *testing.T) {
	p, client, server := newConnection(t)
	p.StallReplies()
	server.mustSend("pong")
	client.awaitBytes(p.AwaitDown, len("pong"))

	p.Disconnect()
	p.Pass()
	client.wantError(io.EOF, require.Timeout)
}

// count sends 1, 2, 3, … until the connection ends.
func (e end) count() {
	w := bufio.NewWriter(e.TCPConn)
	for n := uint64(1); binary.Write(w, binary.BigEndian, n) == nil; n++ {
	}
}

// Faults occur in the middle of writes. All bytes arrive, in order.
func TestFaultsLoseNothing(t *testing.T) {
	p, client, server := newConnection(t)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(server.count)
	for _, inject := range []func(){p.Stall, p.StallReplies, p.StallRequests, func() { p.Delay(time.Microsecond) }} {
		running.Go(func() {
			for ctx.Err() == nil {
				inject()
				p.Pass()
			}
		})
	}
	defer running.Wait()
	defer server.Close()
	defer stop()

	client.SetReadDeadline(time.Now().Add(time.Minute))
	r := bufio.NewReader(client.TCPConn)
	for want := uint64(1); want <= 1<<18; want++ {
		var got uint64
		if err := binary.Read(r, binary.BigEndian, &got); err != nil || got != want {
			t.Fatalf("read %d, %v, want %d", got, err, want)
		}
	}
}
