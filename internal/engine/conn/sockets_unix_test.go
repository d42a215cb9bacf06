//go:build unix

package conn

import (
	"net"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A starved process must not take an answer that it has not read for silence.
func TestUnreadDataIsNoSilence(t *testing.T) {
	listener := require.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	set, c := newSocketSet(), new(Conn)
	c.sockets.Store(set)
	s := set.add(require.Must(net.Dial("tcp", listener.Addr().String()))(t), "member")
	defer s.Close()
	member := require.Must(listener.Accept())(t)
	defer member.Close()

	s.onFirstRead = func() {}
	s.established.Store(true)
	for range 2 {
		since := time.Now()
		s.pingedAfter.Store(int64(since.Sub(s.opened)))
		want := func(when string, silent int) {
			t.Helper()
			if all, late := len(set.allSilent(since)), len(set.unansweredFor(0)); all != silent || late != silent {
				t.Errorf("%s: got %d silent sockets and %d late pings, want %d of each", when, all, late, silent)
			}
		}
		want("before the answer", 1)

		require.Must(member.Write([]byte("!")))(t)
		require.Eventually(t, require.Timeout, time.Millisecond, "the answer has arrived", c.hasUnread)
		want("before the read", 0)

		require.Must(s.Read(make([]byte, 1)))(t)
		want("after the read", 0)
	}
}
