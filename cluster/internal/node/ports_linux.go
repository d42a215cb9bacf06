package node

import (
	"errors"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"golang.org/x/sys/unix"
)

// dropDeadPeers makes the kernel close an accepted connection whose data stays unacknowledged for as long as the peer
// itself would wait for it.
//
// Otherwise heartbeats to a dead machine fill the socket's buffer after about a minute, and the next write blocks for up
// to ten seconds. If the peer is removed just then, etcd waits for that write, and the leader applies and sends nothing.
func dropDeadPeers(options *transport.ListenerOptions) {
	options.ListenConfig.SetMultipathTCP(false) // its sockets do not support the option
	options.ListenConfig.Control = func(_, _ string, socket syscall.RawConn) error {
		var optionErr error
		err := socket.Control(func(fd uintptr) {
			optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(rafthttp.ConnReadTimeout.Milliseconds()))
		})
		return errors.Join(err, optionErr)
	}
}
