//go:build release && unix

package locks

import (
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

// With the default TTL and grace, a command is stopped 10.5 s after the last renewal. It runs for longer than that.
func TestCommandOutlivesAProxyThatForgetsItsConnections(t *testing.T) {
	proxy := netfault.New(t, clustertest.Start(t, 1).Endpoint(0))
	holder := clitest.Start(t, proxy.Addr(), "lock", "x", "--", "sh", "-c", "echo held; exec sleep 13")
	holder.Line()

	proxy.Forget()
	holder.Wait(0)
}
