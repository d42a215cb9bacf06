//go:build unix

package tcp

import (
	"errors"
	"syscall"
)

// peek does not block, because the descriptors of package net never do.
func peek(fd uintptr) Pending {
	n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
	switch {
	case n > 0:
		return Data
	case err == nil, errors.Is(err, syscall.ECONNRESET):
		return End
	}
	return Nothing
}
