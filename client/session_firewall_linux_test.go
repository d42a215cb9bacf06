//go:build system

package client_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// inOwnNetwork reports whether this process has its own network namespace. If not, it reruns the test in a process that does.
func inOwnNetwork(t *testing.T) bool {
	const variable = "FENCELOCK_TEST_OWN_NETWORK"
	if os.Getenv(variable) != "" {
		require.NoError(t, exec.Command("ip", "link", "set", "lo", "up").Run())
		return true
	}

	cmd := exec.CommandContext(t.Context(), "unshare", "--net", os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=1")
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
	return false
}

// A firewall that restarts forgets all open connections, and silently drops their packets. New connections pass.
// Idle holders with the default TTL keep their locks.
func TestFirewallDropsOpenConnectionsAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "filters packets in a network namespace of its own")
	if _, err := exec.LookPath("nft"); err != nil {
		skip.Test(t, "run test/setup.sh --all: %v", err)
	}
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}

	// The firewall tells the old connections from the new ones by their source ports.
	connectFrom := func(ports string) {
		require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte(ports), 0))
	}
	connectFrom("40000 49999")

	var ports []string
	var locks []*client.Lock
	for _, members := range []int{3, 5} {
		cluster := testbed.Start(t, members)
		for _, endpoint := range cluster.Endpoints() {
			_, port, err := net.SplitHostPort(endpoint)
			require.NoError(t, err)
			ports = append(ports, port)
		}
		for i := range 10 {
			locks = append(locks, mustLock(t, newClient(t, cluster, "holder"), fmt.Sprintf("members-%d/%d", members, i)))
		}
	}
	awaitRenewal(t, locks[len(locks)-1])

	connectFrom("50000 59999")
	nft := exec.Command("nft", "-f", "-")
	nft.Stdin = strings.NewReader(fmt.Sprintf(`table inet firewall {
		chain input {
			type filter hook input priority 0
			tcp sport 40000-49999 tcp dport { %[1]s } drop
			tcp dport 40000-49999 tcp sport { %[1]s } drop
		}
	}`, strings.Join(ports, ", ")))
	if out, err := nft.CombinedOutput(); err != nil {
		t.Fatalf("nft: %v: %s", err, out)
	}

	// Only a renewal that was sent after the drop can move a deadline beyond this.
	renewed := time.Now().Add(lease.DefaultTTL * 9 / 10)
	margin := lease.DefaultTTL
	eventually(t, "each lock is renewed or lost", func() bool {
		settled := true
		for _, l := range locks {
			if l.Err() == nil && l.Deadline().Before(renewed) {
				margin = min(margin, time.Until(l.Deadline()))
				settled = false
			}
		}
		return settled
	})

	t.Logf("the last renewal came %v before its deadline", margin)
	for _, l := range locks {
		if err := l.Err(); err != nil {
			t.Errorf("%s: got %v, want it to be held", l.Name(), err)
		}
	}
}
