// Package connlimit divides a process's file descriptors among its listeners, so that connections never
// use up the descriptors that are needed for files, and idle connections never lock a client out.
//
// The descriptors are divided into three parts: one is shared by all client ports, one is for peers
// and health checks, and the rest is for files and outgoing connections.
//
// A full [Pool] keeps accepting connections, because it cannot tell a client from a stranger until it has received
// data. It makes room by closing a connection that no server has protected with [Trust] or [Keep]. Unprotected
// connections are grouped by port, by remote host, and by whether they have sent anything, and the oldest one in the
// largest group is closed. A flood therefore displaces its own connections, and a new client has time to log in.
//
// A user's connections are protected only while they number fewer than the unprotected slots, so one user gets at most
// half of what the others leave free. The user may open more connections, but those are treated like a stranger's.
package connlimit

import (
	"container/heap"
	"container/list"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// acceptDelay is how long a listener pauses if the process runs out of descriptors despite the limits.
const acceptDelay = 50 * time.Millisecond

// reserve returns how many of a process's descriptors are reserved for uses other than client connections.
func reserve(descriptors int) int { return min(192+descriptors/8, descriptors*3/4) }

// ForClients returns how many client connections this process can have open.
func ForClients() int { return descriptors() - reserve(descriptors()) }

// ForPeers returns how many peer and health check connections this process can accept.
func ForPeers() int { return reserve(descriptors()) / 2 }

// Pool limits the connections of several listeners together.
type Pool struct {
	size int

	mu        sync.Mutex
	open      int
	protected int
	byUser    map[string]int // number of protected connections per user

	groups  map[origin]*group
	largest groupHeap
	joined  uint64 // counts the connections that have joined a group
}

// New returns a pool for size connections.
func New(size int) *Pool {
	return &Pool{size: size, byUser: map[string]int{}, groups: map[origin]*group{}}
}

// Limit returns a listener whose connections count against the pool.
func (p *Pool) Limit(l net.Listener) net.Listener { return &listener{Listener: l, pool: p} }

// Trust protects a connection until it closes, unless the user has already used up its share. The user "" has no
// limit; it stands for a peer, or for anyone in a cluster without users. local is the result of the connection's
// LocalAddr, which servers pass on to their handlers. Connections that belong to no pool are ignored.
func Trust(local net.Addr, user string) {
	if a, ok := local.(address); ok && !a.conn.trusted.Load() && a.conn.keep(user) {
		a.conn.trusted.Store(true)
	}
}

// Keep is like Trust, but protects the connection of an HTTP request only until release is called.
func Keep(request context.Context, user string) (release func()) {
	a, ok := request.Value(http.LocalAddrContextKey).(address)
	if !ok || !a.conn.keep(user) {
		return func() {}
	}
	return func() { a.conn.update(func() { a.conn.kept-- }) }
}

type listener struct {
	net.Listener
	pool *Pool
}

// Accept retries when the process is out of descriptors, because etcd's listeners treat every error as fatal.
func (l *listener) Accept() (net.Conn, error) {
	for {
		accepted, err := l.Listener.Accept()
		if errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
			time.Sleep(acceptDelay)
			continue
		}
		if err != nil {
			return nil, err
		}

		c := &conn{Conn: accepted, pool: l.pool, origin: origin{listener: l, host: hostOf(accepted.RemoteAddr())}}
		victim := l.pool.add(c)
		if victim != nil {
			_ = victim.Conn.Close()
		}
		if victim != c {
			return c, nil
		}
	}
}

// hostOf returns the address of a remote host. With IPv6, one host can use a whole network.
func hostOf(remote net.Addr) netip.Addr {
	tcp, _ := remote.(*net.TCPAddr)
	host := tcp.AddrPort().Addr().Unmap()
	if host.Is6() {
		return netip.PrefixFrom(host, 64).Masked().Addr()
	}
	return host
}

// add counts a new connection. If the pool is full, it returns the one to close, which may be c.
func (p *Pool) add(c *conn) (victim *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.open++
	p.join(c)
	if p.open <= p.size {
		return nil
	}

	victim = p.largest[0].oldest()
	p.leave(victim)
	p.remove(victim)
	return victim
}

func (p *Pool) remove(c *conn) {
	if !c.closed {
		c.closed = true
		p.open--
	}
}

// join adds c to its group as the newest connection or, if c is protected, counts it against its user's share.
func (p *Pool) join(c *conn) {
	if c.closed {
		return
	}
	if c.kept > 0 {
		p.protected++
		p.byUser[c.user]++
		return
	}

	p.joined++
	c.joined = p.joined
	g, exists := p.groups[c.origin]
	if !exists {
		g = &group{}
		p.groups[c.origin] = g
	}

	c.place = g.conns.PushBack(c)
	if exists {
		heap.Fix(&p.largest, g.index)
	} else {
		heap.Push(&p.largest, g)
	}
}

// leave undoes join.
func (p *Pool) leave(c *conn) {
	if c.closed {
		return
	}
	if c.place == nil {
		p.protected--
		p.byUser[c.user]--
		if p.byUser[c.user] == 0 {
			delete(p.byUser, c.user)
		}
		return
	}

	g := p.groups[c.origin]
	g.conns.Remove(c.place)
	c.place = nil
	if g.conns.Len() > 0 {
		heap.Fix(&p.largest, g.index)
		return
	}
	heap.Remove(&p.largest, g.index)
	delete(p.groups, c.origin)
}

type conn struct {
	net.Conn
	pool    *Pool
	heard   atomic.Bool // the remote end has sent data
	trusted atomic.Bool

	// These are protected by the pool's mutex.
	origin origin
	kept   int    // number of active protections
	user   string // the user that the protections count against
	closed bool
	place  *list.Element // the connection's element in its group; nil while protected or closed
	joined uint64
}

// update calls change, which may alter the group that c belongs to.
func (c *conn) update(change func()) {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	c.pool.leave(c)
	change()
	c.pool.join(c)
}

// keep adds a protection to c if the user's share allows it, and reports whether it did.
func (c *conn) keep(user string) (kept bool) {
	p := c.pool
	c.update(func() {
		kept = c.kept > 0 || user == "" || p.byUser[user] < p.size-p.protected
		if kept {
			c.kept++
			c.user = user
		}
	})
	return kept
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.heard.Load() {
		c.heard.Store(true)
		c.update(func() { c.origin.heard = true })
	}
	return n, err
}

func (c *conn) Close() error {
	defer c.update(func() { c.pool.remove(c) })
	return c.Conn.Close()
}

// CloseWrite lets net/http deliver its answer to a request that it has not read to the end.
func (c *conn) CloseWrite() error {
	if tcp, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}

// NetConn returns the underlying connection, as the method of [crypto/tls.Conn] does.
func (c *conn) NetConn() net.Conn { return c.Conn }

func (c *conn) LocalAddr() net.Addr { return address{c.Conn.LocalAddr(), c} }

// address lets a handler find the connection of a request, through all the layers that TLS, HTTP and gRPC wrap around it.
type address struct {
	net.Addr
	conn *conn
}

// NetConn returns the connection, for package tcp.
func (a address) NetConn() net.Conn { return a.conn }

// origin is what the connections of a group have in common.
type origin struct {
	listener *listener
	host     netip.Addr
	heard    bool
}

type group struct {
	conns list.List // holds *conn values, oldest first
	index int       // the group's position in the heap
}

func (g *group) oldest() *conn { return g.conns.Front().Value.(*conn) }

// groupHeap orders groups by size, largest first. Ties go to the group with the oldest connection.
type groupHeap []*group

func (h groupHeap) Len() int { return len(h) }

func (h groupHeap) Less(i, j int) bool {
	if a, b := h[i].conns.Len(), h[j].conns.Len(); a != b {
		return a > b
	}
	return h[i].oldest().joined < h[j].oldest().joined
}

func (h groupHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *groupHeap) Push(g any) {
	g.(*group).index = len(*h)
	*h = append(*h, g.(*group))
}

func (h *groupHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
