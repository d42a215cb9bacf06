//go:build long

package admin

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Only one member can be reached from here. The others die while the command is waiting for them, and later come back.
func TestStatusWithOneMemberInReach(t *testing.T) {
	t.Parallel()
	elsewhere := require.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer elsewhere.Close()
	members := clustertest.StartConfig(t, clustertest.Config{
		Edit: func(_ int, cfg *cluster.Config) { cfg.AdvertiseClient = []string{elsewhere.Addr().String()} },
	})
	c := clitest.At(members.Config(0).ListenClient...)

	result := make(chan clitest.Result, 1)
	go func() { result <- c.Run("status") }()
	survey := require.Must(elsewhere.Accept())(t) // the command has read the list of members, with a quorum
	members.Kill(1)
	members.Kill(2)
	require.NoError(t, errors.Join(elsewhere.Close(), survey.Close()))
	(<-result).Want(t, app.ExitFailure, "no quorum")

	members.Restart()
	members.WaitHealthy()
	const want = "has a quorum. 2 of the 3 voting members could not be confirmed"
	if got := c.Run("status").Want(t, app.ExitOK).Stdout; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}
