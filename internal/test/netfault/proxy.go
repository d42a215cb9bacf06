// Package netfault is a test proxy that breaks client-member TCP connections on demand.
//
//	client ── up ──▶ proxy ── up ──▶ member
//	       ◀─ down ─       ◀─ down ─
//
// "Up" is the direction of requests, and "down" that of replies. A new proxy passes
// everything. Each of these methods sets what happens from then on, in both directions:
//
//	                 requests   replies
//	Pass             pass       pass      also ends Delay, Refuse and StallLarge
//	Stall            held       held      a black hole
//	StallReplies     pass       held      the member acts, but its replies do not arrive yet
//	StallRequests    held       pass      the client's requests do not arrive yet
//	DropReplies      pass       lost      the member acts, but its replies never arrive
//
// Delay, Refuse and StallLarge can be combined with these, and last until Pass. Reset, Disconnect and Forget happen once.
// So does ForgetAt, which waits for a certain request.
//
// A fault affects open connections at once: after Stall returns, the proxy writes nothing
// until the next call. The peer may still read what a kernel had already accepted.
//
// Held bytes are not lost. They, and the end of the stream after them, are delivered in
// order when the direction passes again. The proxy holds about 2 MiB per connection and
// direction. Then it stops reading, and TCP slows down the sender.
//
// The counters include everything the proxy has read, even held and lost bytes, so a test
// that stalls replies can use AwaitDown to wait for the member's answer. HTTP/2 adds its
// own bytes (settings, pings, window updates), so a counter shows only that something was
// sent.
package netfault

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Proxy is one listening address and its connections. It is safe for concurrent use.
type Proxy struct {
	target                string
	listener              *net.TCPListener
	connections, up, down atomic.Int64
	running               sync.WaitGroup
	failed                error // why accept ended before Close; may be read when running is done

	// mu is read-locked during socket writes, so changing the faults waits for those in
	// progress.
	mu      sync.RWMutex
	faults  faults
	changed chan struct{} // closed and replaced when faults changes
	links   map[*link]struct{}
	closed  bool

	trigger atomic.Pointer[trigger] // see ForgetAt
}

// trigger is a pending ForgetAt.
type trigger struct {
	request *regexp.Regexp
	fired   chan struct{}
}

type mode int

const (
	pass mode = iota
	hold
	drop
)

// faults is what the proxy does to its connections. The zero value means no faults.
type faults struct {
	up, down mode
	delay    time.Duration
	refuse   bool
	maxChunk int // in bytes; 0: no limit
}

// New starts a proxy to target (host:port) on a free loopback port. It ends with the
// test. The target need not listen yet: until it does, connections are reset.
func New(t testing.TB, target string) *Proxy {
	t.Helper()
	p, err := Listen("127.0.0.1:0", target)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// Listen starts a proxy for a program that is not a test. The program must call Close.
// The proxy listens on address (host:port); port 0 chooses a free one.
func Listen(address, target string) (*Proxy, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("netfault: %w", err)
	}
	p := &Proxy{target: target, listener: listener.(*net.TCPListener), changed: make(chan struct{}), links: map[*link]struct{}{}}
	p.running.Go(p.accept)
	return p, nil
}

// Close stops the proxy and resets its connections. If the proxy had already stopped
// listening, Close returns the reason. It may be called twice.
func (p *Proxy) Close() error {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()

	p.listener.Close()
	p.Reset()
	p.running.Wait()
	return p.failed
}

// Addr returns the address for clients, as host:port.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Pass ends every fault and delivers what was held. Connections that lost bytes to
// DropReplies are reset, because a stream with a gap cannot continue.
func (p *Proxy) Pass() { p.change(func(f *faults) { *f = faults{} }) }

// Stall holds everything in both directions. New connections are accepted but hang too.
func (p *Proxy) Stall() { p.change(func(f *faults) { f.up, f.down = hold, hold }) }

// StallReplies passes requests and holds replies.
func (p *Proxy) StallReplies() { p.change(func(f *faults) { f.up, f.down = pass, hold }) }

// StallRequests holds requests and passes replies.
func (p *Proxy) StallRequests() { p.change(func(f *faults) { f.up, f.down = hold, pass }) }

// DropReplies passes requests and discards their replies: the member acts, but the client
// never learns of it. The connections stay open and silent until Reset, or until a call
// that ends the dropping (Pass, or any of the stalls) resets those that lost something.
func (p *Proxy) DropReplies() { p.change(func(f *faults) { f.up, f.down = pass, drop }) }

// Delay delivers every chunk (the result of one read) d after it arrived, in each
// direction, until Pass. Chunks do not wait for each other, so throughput is unchanged.
func (p *Proxy) Delay(d time.Duration) { p.change(func(f *faults) { f.delay = d }) }

// Refuse immediately resets new connections, until Pass. Open connections continue.
func (p *Proxy) Refuse() { p.change(func(f *faults) { f.refuse = true }) }

// StallLarge holds each chunk of more than size bytes, and all that follows it in its direction, until Pass. That is
// what a path that drops large packets does to TCP. A chunk has at most 32 KiB.
func (p *Proxy) StallLarge(size int) { p.change(func(f *faults) { f.maxChunk = size }) }

// Reset closes every connection on both sides with a TCP reset. Held bytes are lost.
func (p *Proxy) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.reset()
	}
}

// Disconnect is like Reset, but the clients see a clean end of the stream. Some clients resend a request after that,
// but not after a reset.
func (p *Proxy) Disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.client.Close() // first, so that the reset reaches only the target
		l.reset()
	}
}

// Forget holds everything on the open connections for good, as a proxy does that has lost its state. New connections
// are not affected.
func (p *Proxy) Forget() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.forgotten = true
	}
}

// ForgetAt is like Forget for one connection: the next whose client sends a chunk that matches request. That chunk is
// held too. The channel is closed when it has happened.
func (p *Proxy) ForgetAt(request *regexp.Regexp) <-chan struct{} {
	next := &trigger{request: request, fired: make(chan struct{})}
	p.trigger.Store(next)
	return next.fired
}

func (p *Proxy) change(edit func(*faults)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	edit(&p.faults)
	close(p.changed)
	p.changed = make(chan struct{})

	for l := range p.links {
		if l.torn && p.faults.down != drop {
			l.reset()
		}
	}
}

// BytesUp returns the number of bytes that clients have sent since New.
func (p *Proxy) BytesUp() int64 { return p.up.Load() }

// BytesDown returns the number of bytes that the target has sent since New.
func (p *Proxy) BytesDown() int64 { return p.down.Load() }

// AwaitConnections waits for at least n connections since New, even refused or closed
// ones.
func (p *Proxy) AwaitConnections(ctx context.Context, n int) error {
	return awaitCount(ctx, "connections", &p.connections, int64(n))
}

// AwaitUp waits until BytesUp is at least n.
func (p *Proxy) AwaitUp(ctx context.Context, n int64) error {
	return awaitCount(ctx, "bytes up", &p.up, n)
}

// AwaitDown waits until BytesDown is at least n.
func (p *Proxy) AwaitDown(ctx context.Context, n int64) error {
	return awaitCount(ctx, "bytes down", &p.down, n)
}

func awaitCount(ctx context.Context, what string, count *atomic.Int64, want int64) error {
	for tick := time.Tick(time.Millisecond); count.Load() < want; {
		select {
		case <-tick:
		case <-ctx.Done():
			return fmt.Errorf("await %d %s, got %d: %w", want, what, count.Load(), context.Cause(ctx))
		}
	}
	return nil
}

func (p *Proxy) accept() {
	for {
		conn, err := p.listener.AcceptTCP()
		p.mu.Lock()
		switch {
		case err != nil:
			if !p.closed {
				p.failed = fmt.Errorf("netfault: %w", err)
			}
			p.mu.Unlock()
			return
		case p.faults.refuse || p.closed:
			abort(conn)
		default:
			l := &link{proxy: p, client: conn}
			l.ctx, l.cancel = context.WithCancel(context.Background())
			p.links[l] = struct{}{}
			p.running.Go(l.run)
		}
		p.mu.Unlock()

		// Count the connection last, so that a Reset after AwaitConnections is sure to affect it.
		p.connections.Add(1)
	}
}

// abort closes a connection with a reset instead of a clean shutdown.
func abort(conn *net.TCPConn) error { return errors.Join(conn.SetLinger(0), conn.Close()) }
