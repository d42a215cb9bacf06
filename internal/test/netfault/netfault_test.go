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

// patient is the timeout for steps that take milliseconds on an idle machine.
const patient = 30 * time.Second

type end struct {
	*testing.T
	*net.TCPConn
}

func pair(t *testing.T) (p *Proxy, client, server end) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	p = New(t, listener.Addr().String())
	conn, err := net.Dial("tcp", p.Addr())
	require.NoError(t, err)
	accepted, err := listener.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close(); accepted.Close() })
	return p, end{t, conn.(*net.TCPConn)}, end{t, accepted.(*net.TCPConn)}
}

func (e end) sends(text string) {
	e.Helper()
	if _, err := io.WriteString(e.TCPConn, text); err != nil {
		e.Fatalf("send %q: %v", text, err)
	}
}

// reads expects text next, or nothing for a moment if text is empty.
func (e end) reads(want string) {
	e.Helper()
	if want == "" {
		e.fails(os.ErrDeadlineExceeded, 100*time.Millisecond)
		return
	}
	e.SetReadDeadline(time.Now().Add(patient))
	got := make([]byte, len(want))
	if n, err := io.ReadFull(e.TCPConn, got); err != nil || string(got) != want {
		e.Fatalf("read %q, %v, want %q", got[:n], err, want)
	}
}

func (e end) fails(want error, within time.Duration) {
	e.Helper()
	e.SetReadDeadline(time.Now().Add(within))
	if n, err := e.Read(make([]byte, 64)); !errors.Is(err, want) {
		e.Fatalf("read %d bytes, %v, want %v", n, err, want)
	}
}

func (e end) awaits(wait func(context.Context, int64) error, n int) {
	e.Helper()
	ctx, cancel := context.WithTimeout(e.Context(), patient)
	defer cancel()
	require.NoError(e.T, wait(ctx, int64(n)))
}

// What each fault lets through, and what arrives when it ends: everything that was held,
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
				p, client, server := pair(t)
				client.sends("before")
				server.reads("before")
				c.begin(p)
				client.sends("ping")
				server.sends("pong")
				client.awaits(p.AwaitUp, len("beforeping"))
				client.awaits(p.AwaitDown, len("pong"))
				client.CloseWrite()
				client.reads(c.reply)
				if c.request != "" {
					server.reads(c.request)
				}
				finish(p)
				if c.reset || how == "Reset" {
					client.fails(syscall.ECONNRESET, patient)
					if c.request == "" {
						server.fails(syscall.ECONNRESET, patient)
					}
					return
				}
				if c.later != "" {
					server.reads(c.later)
				}
				server.fails(io.EOF, patient)
				if c.laterDown != "" {
					client.reads(c.laterDown)
				}
			})
		}
	}
}

// count sends 1, 2, 3, … until the connection ends.
func (e end) count() {
	w := bufio.NewWriter(e.TCPConn)
	for n := uint64(1); binary.Write(w, binary.BigEndian, n) == nil; n++ {
	}
}

// Faults occur in the middle of writes. All bytes arrive, in order.
func TestFaultsLoseNothing(t *testing.T) {
	p, client, server := pair(t)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(server.count)
	for _, strike := range []func(){p.Stall, p.StallReplies, p.StallRequests, func() { p.Delay(time.Microsecond) }} {
		running.Go(func() {
			for ctx.Err() == nil {
				strike()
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
