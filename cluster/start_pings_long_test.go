//go:build long

package cluster_test

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// gRPC's client cannot be made to ping at will, so the test writes the frames of HTTP/2 itself.
func TestPingsWithoutARequestKeepTheConnection(t *testing.T) {
	t.Parallel()
	const (
		preface  = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
		settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		ping     = "\x00\x00\x08\x06\x00\x00\x00\x00\x00" + "12345678"

		pingType, goAwayType = 6, 7
	)
	address := strings.TrimPrefix(clustertest.Start(t, 1).Endpoint(0), "http://")
	conn := require.Must(net.Dial("tcp", address))(t)
	defer conn.Close()
	require.Must(io.WriteString(conn, preface+settings))(t)

	// etcd's own policy answers the fourth ping, and then closes the connection.
	for i := range 5 {
		require.NoError(t, conn.SetDeadline(time.Now().Add(require.Timeout)))
		require.Must(io.WriteString(conn, ping))(t)

		for header := make([]byte, 9); header[3] != pingType; {
			if _, err := io.ReadFull(conn, header); err != nil || header[3] == goAwayType {
				t.Fatalf("ping %d: got a frame of type %d and %v, want an answer", i+1, header[3], err)
			}
			require.Must(io.CopyN(io.Discard, conn, int64(header[1])<<8|int64(header[2])))(t)
		}
		if i < 3 {
			time.Sleep(embed.DefaultGRPCKeepAliveMinTime)
		}
	}
}
