package main

import (
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/examples/internal/proctest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { proctest.Main(m, run) }

func startMember(t *testing.T) (c *client.Client, endpoints []string) {
	t.Helper()
	endpoints = clustertest.Start(t, 1).Endpoints()
	c, err := client.New(client.Config{Endpoints: endpoints})
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c, endpoints
}

// The processes do nothing but transfers, so SIGKILL interrupts them in the middle of one.
func TestTotalSurvivesKills(t *testing.T) {
	c, endpoints := startMember(t)
	for round := range 3 {
		var processes []*proctest.Process
		for range 4 {
			processes = append(processes, proctest.Start(t, endpoints))
		}
		for _, p := range processes {
			require.Eventually(t, 2*time.Minute, 10*time.Millisecond, "20 transfers", func() bool { return len(p.Lines()) >= 20 })
		}

		for _, p := range processes {
			p.Kill(t)
			for _, line := range p.Lines() {
				if sum, ok := strings.CutPrefix(line, "total: "); ok && sum != "1000" {
					t.Errorf("round %d: a process saw a total of %s, want 1000", round, sum)
				}
			}
		}

		if sum, err := total(t.Context(), c); err != nil || sum != 1000 {
			t.Fatalf("round %d: got a total of %d, %v, want 1000", round, sum, err)
		}
	}
}
