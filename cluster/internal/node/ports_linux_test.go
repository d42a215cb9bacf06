//go:build system

package node

import (
	"errors"
	"net"
	"net/url"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/internal/secure/connlimit"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// The connection of a peer whose machine has died ends long before heartbeats could fill its buffer.
func TestDeadPeerIsDropped(t *testing.T) {
	skip.UnlessRoot(t, "attaches a filter to a TCP socket")
	t.Parallel()
	server, err := listenForPeers([]url.URL{{Host: "127.0.0.1:0"}}, connlimit.New(10))
	require.NoError(t, err)
	defer server.close()

	peer, err := net.Dial("tcp", server.listeners[0].Addr().String())
	require.NoError(t, err)
	defer peer.Close()
	conn, err := server.listeners[0].Accept()
	require.NoError(t, err)
	defer conn.Close()

	socket, err := peer.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	require.NoError(t, socket.Control(func(fd uintptr) {
		require.NoError(t, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll))
	}))

	require.Eventually(t, 30*time.Second, 100*time.Millisecond, "the kernel gives up the connection", func() bool {
		_, err := conn.Write([]byte("heartbeat"))
		return errors.Is(err, unix.ETIMEDOUT)
	})
}
