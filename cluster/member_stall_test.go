//go:build long

package cluster_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A leader that applies no writes gives up leadership, reports its stall, and recovers by itself.
func TestStalledLeaderStepsAside(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 3, nil)
	i := c.Leader(t.Context())
	leader, other := c.Members[i], newEtcd(t, c.Members[(i+1)%3])

	unblock := leader.BlockApply(t)
	defer unblock()
	abandoned, err := other.Grant(t.Context(), 2)
	if err != nil {
		t.Fatal(err)
	}
	require.Eventually(t, time.Minute, 20*time.Millisecond, "another member leads", func() bool { return c.Leader(t.Context()) != i })
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the abandoned lease has expired", func() bool {
		left, err := other.TimeToLive(t.Context(), abandoned.ID)
		return err == nil && left.GrantedTTL == 0
	})

	// If the loop has stopped with Raft's list of members locked, the others have noticed first.
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the member knows", func() bool { return leader.StallErr() != nil })
	wantMonitor(t, leader, "/readyz", http.StatusServiceUnavailable, "does not apply")
	wantMonitor(t, leader, "/livez", http.StatusOK, "alive")
	require.Eventually(t, time.Minute, 20*time.Millisecond, "/livez fails after a long stall", func() bool {
		leader.BackdateStall()
		code, _ := getMonitor(t, leader, "/livez")
		return code == http.StatusServiceUnavailable
	})

	unblock()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the member is back", func() bool { return leader.StallErr() == nil })
	put(t, newEtcd(t, leader), "k", "v")
	wantMonitor(t, leader, "/livez", http.StatusOK, "alive")
}

// A member that has recovered steps aside again at its next stall, and comes back when a second member stalls too.
func TestOneStallAfterAnother(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	i := c.Leader(t.Context())
	writer, first, second := c.MemberClient(t, i), c.Members[(i+1)%3], c.Members[(i+2)%3]
	awaitAside := func(what string, want bool) {
		t.Helper()
		require.Eventually(t, time.Minute, 100*time.Millisecond, what, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = writer.Put(ctx, "k", "v") // a stall shows only while there is something to apply
			return (first.StallErr() != nil) == want
		})
	}

	unblock := first.BlockApply(t)
	defer unblock()
	awaitAside("the member steps aside", true)
	unblock()
	awaitAside("the member is back", false)

	unblock = first.BlockApply(t)
	defer unblock()
	awaitAside("the member steps aside again", true)
	unblockSecond := second.BlockApply(t)
	defer unblockSecond()
	awaitAside("the member serves, because a majority is stalled", false)

	unblock()
	unblockSecond()
	c.WaitHealthy()
	put(t, newEtcd(t, first), "k", "v")
}

// If no member applies writes, they all go on renewing leases. A member steps aside only once the others are healthier.
func TestMembersDoNotAllStepAside(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{
		Election: 3 * time.Second, // a new leader could renew nothing, so a busy machine must not cause an election
		Edit:     func(_ int, cfg *cluster.Config) { cfg.ListenMetrics = "127.0.0.1:0" },
	})
	session, err := c.Client(t).Grant(t.Context(), 200)
	require.NoError(t, err)
	renewEverywhere := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, m := range c.Members {
			_, err := newEtcd(t, m).KeepAliveOnce(ctx, session.ID)
			require.NoError(t, err)
		}
	}

	var unblock []func()
	for _, m := range c.Members {
		require.NoError(t, m.Ready(t.Context())) // it has applied the grant
		unblock = append(unblock, m.BlockApply(t))
		defer unblock[len(unblock)-1]()
	}
	writer := c.Client(t)
	go func() { _, _ = writer.Put(t.Context(), "k", "v") }()
	for _, m := range c.Members {
		require.Eventually(t, time.Minute, time.Millisecond, "the write waits to be applied", func() bool { return m.Backlog() > 0 })
	}
	renewEverywhere()

	for _, m := range c.Members {
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the member is stalled, and serves", func() bool {
			_, reason := getMonitor(t, m, "/readyz")
			return strings.Contains(reason, "does not apply") && m.StallErr() == nil
		})
	}
	renewEverywhere()

	unblock[0]()
	unblock[1]()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the last one steps aside", func() bool {
		return c.Members[2].StallErr() != nil
	})
}

// blockingLogger returns a logger whose writes block once blocks is set, until the test ends.
func blockingLogger(t *testing.T) (log *zap.Logger, blocks *atomic.Bool) {
	core, _ := observer.New(zap.DebugLevel)
	blocks = new(atomic.Bool)
	return zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		if blocks.Load() {
			<-t.Context().Done()
		}
		return nil
	})), blocks
}

// A member starts, serves and stops although its program's logger blocks.
func TestLoggerBlocks(t *testing.T) {
	t.Parallel()
	log, blocks := blockingLogger(t)
	blocks.Store(true)
	c := startMonitored(t, 1, func(cfg *cluster.Config) { cfg.Logger = log })
	m := c.Members[0]
	m.EtcdLog().Warn(strings.Repeat("x", 5<<20))
	put(t, newEtcd(t, m), "k", "v") // at the level debug, the apply loop logs every entry
	if got := metric(t, m, "fencelock_log_lines_dropped_total"); got == 0 {
		t.Error("got no dropped lines, want the one that is too long")
	}
	c.Stop(0)
}

// When etcd gives up, the process ends although both its logger and its standard error block.
func TestFailStopWhileTheLogBlocks(t *testing.T) {
	t.Parallel()
	const variable = "FENCELOCK_TEST_LAST_LEVEL"
	if level, err := zapcore.ParseLevel(os.Getenv(variable)); err == nil && level > zap.ErrorLevel {
		cfg := singleConfig(t)
		log, blocks := blockingLogger(t)
		cfg.Logger = log
		m := startMember(t, cfg)
		blocks.Store(true)
		go m.EtcdLog().Log(level, strings.Repeat("more than a pipe holds ", 10_000))
		<-t.Context().Done()
	}

	for level, want := range map[string]int{"fatal": 1, "panic": 2} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		child := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"="+level, "TMPDIR="+t.TempDir())
		if _, err := child.StderrPipe(); err != nil { // never read
			t.Fatal(err)
		}
		var exit *exec.ExitError
		if err := child.Run(); !errors.As(err, &exit) || exit.ExitCode() != want {
			t.Errorf("after a %s entry: got %v, want exit code %d", level, err, want)
		}
	}
}
