// Package proctest runs an example in processes of its own, which a test can kill.
package proctest

import (
	"bufio"
	"context"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

const childEnv = "FENCELOCK_TEST_EXAMPLE_CHILD"

// Main is for TestMain. In a process that Start has started, it calls run instead of the tests.
func Main(m *testing.M, run func(context.Context, client.Config) error) {
	if os.Getenv(childEnv) == "" {
		clustertest.Main(m)
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	cfg, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	cfg.TTL = 2 * time.Second // how long a test waits for the locks of a killed process

	if err := run(ctx, cfg); err != nil {
		log.Fatal(err)
	}
}

// Process is a running example.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has exited, and all of its output has been read
	err  error         // the result of Wait

	mu    sync.Mutex
	lines []string
}

// Start starts the example as a client of the given members. It is killed when the test ends.
func Start(t *testing.T, endpoints []string) *Process {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)

	p := &Process{cmd: exec.CommandContext(t.Context(), self), done: make(chan struct{})}
	p.cmd.Env = []string{childEnv + "=1", "FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(endpoints, ",")}
	p.cmd.Stderr = t.Output()
	stdout, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, p.cmd.Start())

	go func() {
		defer close(p.done)
		for scanner := bufio.NewScanner(stdout); scanner.Scan(); {
			p.mu.Lock()
			p.lines = append(p.lines, scanner.Text())
			p.mu.Unlock()
		}
		p.err = p.cmd.Wait()
	}()
	t.Cleanup(func() { <-p.done })
	return p
}

// Lines returns what the process has printed so far.
func (p *Process) Lines() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.lines)
}

// Kill sends SIGKILL, and waits for the process to end.
func (p *Process) Kill(t *testing.T) {
	t.Helper()
	require.NoError(t, p.cmd.Process.Kill())
	<-p.done
}

// Stop sends SIGTERM, and waits for the process to exit without an error.
func (p *Process) Stop(t *testing.T) {
	t.Helper()
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	<-p.done
	require.NoError(t, p.err)
}
