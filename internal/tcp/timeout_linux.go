package tcp

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// SetUserTimeout makes the kernel end a connection whose data stays unacknowledged for d (TCP_USER_TIMEOUT). It does
// nothing to other kinds of connections, or on other systems than Linux.
func SetUserTimeout(conn net.Conn, d time.Duration) {
	control(conn, func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
	})
}
