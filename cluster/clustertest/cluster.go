package clustertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/hooks"
)

// Config describes a cluster for a test.
type Config struct {
	Members int // default 3

	// Heartbeat and Election default to 100 ms and 1 s, as in production. A shorter
	// election timeout makes leader changes faster and allows shorter leases: at least
	// 1.5 election timeouts, in whole seconds. With Fsync, as in production, it must be at least 1 s.
	Heartbeat, Election time.Duration

	Fsync bool // sync to disk, as in production; off by default, for speed

	// Edit, if not nil, changes the configuration of member i before its first start, for
	// example to set a quota or TLS. Names, addresses and directories are already set.
	Edit func(i int, cfg *cluster.Config)
}

// stepTimeout bounds each step: a start, an election, a recovery. A step takes a second
// or two; the margin is for loaded machines with -race.
const stepTimeout = time.Minute

// passwordCost is the lowest cost that bcrypt allows. At the default cost, one login takes more than a
// second of CPU time under the race detector, which exceeds a client's timeout on a busy machine.
const passwordCost = 4

// startAttempts is how many times a start is tried with new ports if another process has
// taken one of them.
const startAttempts = 5

// Cluster is a running cluster.
type Cluster struct {
	// Members has a nil entry for each stopped member.
	Members []*cluster.Member

	t       testing.TB
	dir     string // contains the data directories
	configs []cluster.Config
	ids     []uint64
	cuts    map[int]bool // members that are cut off
}

// Start runs n members with the default Config and waits until all are ready.
func Start(t testing.TB, n int) *Cluster {
	t.Helper()
	return StartConfig(t, Config{Members: n})
}

// StartConfig runs a cluster with the given Config and waits until all members are ready.
func StartConfig(t testing.TB, cfg Config) *Cluster {
	t.Helper()
	c := &Cluster{t: t, cuts: map[int]bool{}}
	t.TempDir() // Edit may put files there: created first, so removed after killAll
	top := shortTempDir(t)
	t.Cleanup(c.killAll)

	for attempt := range startAttempts {
		c.dir = filepath.Join(top, fmt.Sprint(attempt))
		if err := os.Mkdir(c.dir, 0o700); err != nil {
			t.Fatalf("start cluster: %v", err)
		}
		c.configs = configsIn(t, c.dir, cfg)
		c.Members = make([]*cluster.Member, len(c.configs))
		c.ids = make([]uint64, len(c.configs))

		err := c.startMembers(c.stopped())
		if err == nil {
			return c
		}
		c.killAll()
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatalf("start cluster: %v", err)
		}
	}

	t.Fatalf("start cluster: ports were taken %d times in a row", startAttempts)
	return nil
}

// Configs returns the configurations of a cluster, for tests that start the members
// themselves. Another process may still take a port first.
func Configs(t testing.TB, cfg Config) []cluster.Config {
	t.Helper()
	t.TempDir() // the caller may put files there: created first, so removed after the members have stopped
	return configsIn(t, shortTempDir(t), cfg)
}

// shortTempDir is like t.TempDir, but leaves the test's name out of the path. With TLS, a data directory
// contains a socket, whose path can have at most 103 bytes. On macOS, $TMPDIR alone takes 49 of them.
func shortTempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "cluster")
	if err != nil {
		t.Fatalf("create a temporary directory: %v", err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove the members' data: %v", err)
		}
	})
	return dir
}

// configsIn returns the configurations of a cluster whose data directories are in dir.
func configsIn(t testing.TB, dir string, cfg Config) []cluster.Config {
	t.Helper()
	if cfg.Members == 0 {
		cfg.Members = 3
	}

	peers := map[string][]string{}
	for i := range cfg.Members {
		peers[name(i)] = []string{FreeAddress(t)}
	}

	configs := make([]cluster.Config, cfg.Members)
	for i := range configs {
		configs[i] = memberConfig(cfg, i, peers)
		configs[i].DataDir = filepath.Join(dir, name(i))
		configs[i].ListenClient = []string{FreeAddress(t)}
		if cfg.Edit != nil {
			cfg.Edit(i, &configs[i])
		}
	}
	return configs
}

func memberConfig(cfg Config, i int, peers map[string][]string) cluster.Config {
	return cluster.Config{
		Name:           name(i),
		ListenPeer:     peers[name(i)],
		InitialCluster: peers,
		Heartbeat:      cfg.Heartbeat,
		Election:       cfg.Election,
		UnsafeNoFsync:  !cfg.Fsync,
		PasswordCost:   passwordCost,
		StartTimeout:   stepTimeout,
	}
}

func name(i int) string { return fmt.Sprintf("m%d", i) }

// startMembers starts members at the same time. If one fails, the other starts are canceled.
func (c *Cluster) startMembers(members []int) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	limited, stop := context.WithTimeout(ctx, stepTimeout) // a restart has no limit of its own
	defer stop()

	var wg sync.WaitGroup
	for _, i := range members {
		wg.Go(func() {
			m, err := c.startMember(limited, i)
			if err != nil {
				cancel(err) // keeps the first error
				return
			}
			c.Members[i], c.ids[i] = m, m.ID()
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// startMember starts member i. If it has run before, its ports may still be in use for a moment: a child that the test
// forked while they were open shares them until it executes its program.
func (c *Cluster) startMember(ctx context.Context, i int) (*cluster.Member, error) {
	hasRun := c.ids[i] != 0
	for {
		m, err := cluster.Start(ctx, c.configs[i])
		if !hasRun || !errors.Is(err, syscall.EADDRINUSE) {
			return m, err
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// killAll stops all members without a graceful shutdown.
func (c *Cluster) killAll() {
	var wg sync.WaitGroup
	for i, m := range c.Members {
		if m == nil {
			continue
		}
		wg.Go(func() {
			if err := hooks.Of(m).Kill(); err != nil {
				c.t.Errorf("kill member %d: %v", i, err)
			}
		})
	}
	wg.Wait()
	clear(c.Members)
}
