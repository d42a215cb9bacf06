package netfault

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	chunkSize = 32 << 10
	maxHeld   = 64 // measured in chunks; 2 MiB in total

	// writeTimeout bounds one write, and therefore how long it takes to change the faults.
	writeTimeout = 10 * time.Millisecond
)

// link is a client's connection, and the corresponding one to the target.
type link struct {
	proxy  *Proxy
	client *net.TCPConn
	server *net.TCPConn // nil until the target has answered
	ctx    context.Context
	cancel context.CancelFunc
	torn   bool // replies were discarded, so no later reply may be delivered

	forgotten bool // see Proxy.Forget
}

// run returns when the link and its goroutines have ended.
func (l *link) run() {
	conn, err := new(net.Dialer).DialContext(l.ctx, "tcp", l.proxy.target)
	l.proxy.mu.Lock()
	if err == nil {
		l.server = conn.(*net.TCPConn)
	}
	if err != nil || l.ctx.Err() != nil {
		l.reset()
	}
	l.proxy.mu.Unlock()

	if l.ctx.Err() == nil {
		var running sync.WaitGroup
		up, down := make(chan chunk, maxHeld), make(chan chunk, maxHeld)
		running.Go(func() { l.read(l.client, up, &l.proxy.up) })
		running.Go(func() { l.read(l.server, down, &l.proxy.down) })
		running.Go(func() { l.write(l.server, up, func(f faults) mode { return f.up }) })
		running.Go(func() { l.write(l.client, down, func(f faults) mode { return f.down }) })
		running.Wait()
		l.client.Close()
		l.server.Close()
	}

	l.cancel()
	l.proxy.mu.Lock()
	delete(l.proxy.links, l)
	l.proxy.mu.Unlock()
}

// reset ends the link. The proxy's mu must be locked.
func (l *link) reset() {
	l.cancel()
	abort(l.client)
	if l.server != nil {
		abort(l.server)
	}
}

// chunk is the result of one read.
type chunk struct {
	bytes []byte
	err   error
	at    time.Time
}

// read keeps reading while the direction is held, so that the sender's bytes are still counted.
func (l *link) read(from *net.TCPConn, to chan<- chunk, count *atomic.Int64) {
	for {
		buf := make([]byte, chunkSize)
		n, err := from.Read(buf)
		count.Add(int64(n))
		if from == l.client {
			l.checkTrigger(buf[:n])
		}

		select {
		case to <- chunk{buf[:n], err, time.Now()}:
		case <-l.ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// checkTrigger forgets the link if a request is the one that Proxy.ForgetAt waits for.
func (l *link) checkTrigger(request []byte) {
	p := l.proxy
	next := p.trigger.Load()
	if next == nil || !next.request.Match(request) || !p.trigger.CompareAndSwap(next, nil) {
		return
	}

	p.mu.Lock()
	l.forgotten = true
	p.mu.Unlock()
	close(next.fired)
}

func (l *link) write(to *net.TCPConn, from <-chan chunk, direction func(faults) mode) {
	for {
		select {
		case c := <-from:
			if !l.deliver(to, c, direction) || c.err != nil {
				return
			}
		case <-l.ctx.Done():
			return
		}
	}
}

// deliver returns when c was delivered or discarded, or the link has ended.
func (l *link) deliver(to *net.TCPConn, c chunk, direction func(faults) mode) bool {
	p := l.proxy
	for {
		p.mu.RLock()
		m := direction(p.faults)
		changed := p.changed
		wait := time.Until(c.at.Add(p.faults.delay))
		if limit := p.faults.maxChunk; limit > 0 && len(c.bytes) > limit {
			m = hold
		}
		if l.forgotten {
			m = hold
		}

		if m != hold && wait <= 0 {
			done, err := l.attempt(to, &c, m)
			p.mu.RUnlock()
			if err != nil {
				p.mu.Lock()
				l.reset()
				p.mu.Unlock()
			}
			if done || err != nil {
				return err == nil
			}
			continue
		}
		p.mu.RUnlock()

		var due <-chan time.Time
		if m != hold {
			due = time.After(wait)
		}
		select {
		case <-due:
		case <-changed:
		case <-l.ctx.Done():
			return false
		}
	}
}

// attempt delivers as much of c as it can before the write deadline. The proxy's mu must be read-locked.
func (l *link) attempt(to *net.TCPConn, c *chunk, m mode) (done bool, err error) {
	if m == drop {
		l.torn = true
		return true, nil
	}

	to.SetWriteDeadline(time.Now().Add(writeTimeout))
	n, err := to.Write(c.bytes)
	c.bytes = c.bytes[n:]

	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return false, nil
	case err == nil && c.err == io.EOF:
		return true, to.CloseWrite()
	}
	return true, errors.Join(err, c.err)
}
