//go:build long

package binary

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// awaitFile returns as soon as possible after a file appears in a data directory. The member removes some of
// these files again, so the file "ran", which it writes last, also ends the wait.
func awaitFile(t *testing.T, dir, name string) {
	t.Helper()
	deadline := time.Now().Add(program.Timeout)
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()

	for ; ; <-tick.C {
		for _, made := range []string{name, "ran"} {
			if _, err := os.Stat(filepath.Join(dir, made)); err == nil {
				return
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s was not made in %v", name, program.Timeout)
		}
	}
}

// If one member or all are killed with -9 at any point of the first start, the same commands
// complete that start, and the members share one history.
func TestKilledDuringFirstStart(t *testing.T) {
	plain := []string{"lock", "origin.json", "decision.json", "member", "member/snap/db", "member/wal", "ran"}
	above := []string{"decision.json", "origin.db", "member", "ran"}

	for _, all := range []bool{false, true} {
		for _, point := range plain {
			t.Run(fmt.Sprintf("%s/all=%t", point, all), func(t *testing.T) { killAt(t, 1, point, all) })
		}
		for _, point := range above {
			t.Run(fmt.Sprintf("floor/%s/all=%t", point, all), func(t *testing.T) { killAt(t, 0, point, all) })
		}
	}
}

// killAt starts a new cluster, and kills its first member, or all members, when the file named point appears.
func killAt(t *testing.T, floor int, point string, all bool) {
	var args []string
	if floor > 0 {
		args = []string{"--token-floor", strconv.Itoa(floor)}
	}

	c := program.NewCluster(t, args...)
	began := time.Now()
	var running [3]*program.Process
	for i := range running {
		running[i] = c.StartMember(t, i)
	}

	awaitFile(t, c.Dirs[0], point)
	for i, p := range running {
		if i == 0 || all {
			p.Stop(t, syscall.SIGKILL)
			running[i] = c.StartMember(t, i)
		}
	}
	for _, p := range running {
		p.AwaitLine(t, "ready ")
	}

	out := run(t, "lock", "orders", "--endpoints", c.EndpointList(), "--", "sh", "-c", "echo $FENCELOCK_TOKEN").want(t, 0).stdout
	low, high := int64(floor), int64(floor)+100
	if floor == 0 {
		low, high = began.UnixMicro(), time.Now().UnixMicro()
	}
	if token, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64); err != nil || token <= low || token > high {
		t.Errorf("token %q, want one above %d, and at most %d", out, low, high)
	}

	for _, p := range running {
		p.Stop(t, syscall.SIGKILL)
	}
}

// A member that has lost its directory cannot start again with its usual command. The error says why.
func TestServerWiped(t *testing.T) {
	c := program.NewCluster(t)
	var running [3]*program.Process
	for i := range running {
		running[i] = c.StartMember(t, i)
	}
	for _, p := range running {
		p.AwaitLine(t, "ready ")
	}

	running[0].Stop(t, syscall.SIGKILL)
	require.NoError(t, os.RemoveAll(c.Dirs[0]))

	run(t, c.Args[0]...).want(t, 1, "fencelock: server: ", "the cluster already exists", "fencelock member replace")
	for _, p := range running[1:] {
		p.Stop(t, syscall.SIGTERM)
	}
}

// If two members have different settings for a new cluster, both report the disagreement.
func TestServerPeersDisagree(t *testing.T) {
	c := program.NewCluster(t)
	first := c.StartMember(t, 0)
	run(t, append(c.Args[1], "--token-floor", "7000")...).want(t, 1, "do not agree", "7000", "not given", "--token-floor")
	first.AwaitLine(t, "fencelock: server: ")
	first.Stop(t, syscall.SIGKILL)
}
