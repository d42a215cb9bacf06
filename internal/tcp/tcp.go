// Package tcp reaches the kernel's side of a connection, which keeps working while this process is short of processor time.
package tcp

import (
	"net"
	"syscall"
)

// Pending is what the next read of a connection would find.
type Pending int

// These are the results of [Peek].
const (
	Nothing Pending = iota // the read would wait, or this system cannot tell
	Data
	End // the other side has closed the connection
)

// Peek reports what the next read of conn would find. It neither blocks nor takes any data, and may be called during a
// read.
func Peek(conn net.Conn) Pending {
	found := Nothing
	control(conn, func(fd uintptr) { found = peek(fd) })
	return found
}

// wrapper is a connection that wraps another, as those of [crypto/tls] do. etcd's wrappers hide what they wrap, so a
// connection's local address may be a wrapper in their place; see package connlimit.
type wrapper interface{ NetConn() net.Conn }

// control calls f with the descriptor of a connection, unless it has none or is closed.
func control(conn net.Conn, f func(fd uintptr)) {
	switch c := conn.(type) {
	case syscall.Conn:
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(f)
		}
	case wrapper:
		control(c.NetConn(), f)
	case net.Conn:
		if local, ok := c.LocalAddr().(wrapper); ok {
			control(local.NetConn(), f)
		}
	}
}
