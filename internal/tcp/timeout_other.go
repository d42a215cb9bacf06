//go:build !linux

package tcp

import (
	"net"
	"time"
)

// SetUserTimeout does nothing, because only Linux has TCP_USER_TIMEOUT.
func SetUserTimeout(net.Conn, time.Duration) {}
