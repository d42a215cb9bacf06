package clustertest_test

import (
	"net"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The listener stands for a child process that has been forked, and has not yet closed the member's socket.
func TestRestartWaitsForItsPort(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	endpoint := c.Endpoint(0)
	c.Kill(0)

	child := require.Must(net.Listen("tcp", endpoint))(t)
	time.AfterFunc(500*time.Millisecond, func() { _ = child.Close() })
	c.Restart(0)
}
