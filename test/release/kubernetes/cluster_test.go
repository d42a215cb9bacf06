//go:build release

// Package kubernetes tries the Helm chart, the logins and docs/operations/kubernetes.md on real Kubernetes: an API server, which keeps
// its objects in a fencelock member, and three nodes with a kubelet and containerd each. It needs root, and is a part of
// "make test-release":
//
//	test/setup.sh --release
//	go test -tags release -timeout 1h ./test/release/kubernetes
//
// To get such a cluster for your own experiments, keep this script running. Its opening comment explains how to use it.
//
//	test/release/kubernetes/cluster.sh /tmp/cluster
package kubernetes

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const (
	top = "../../.."

	// testTimeout bounds steps whose duration is not under test.
	testTimeout = 6 * time.Minute
)

// cluster is a run of cluster.sh.
type cluster struct {
	dir  string // holds the script's state and logs
	work string // where commands run; its "deploy" is a link into the checkout
}

// startCluster runs a cluster until the test ends.
func startCluster(t *testing.T, nodes int) *cluster {
	t.Helper()
	if programs, _ := filepath.Glob("/opt/fencelock-test/kubernetes-*"); len(programs) == 0 || os.Getuid() != 0 {
		skip.Test(t, "this test needs root, and Kubernetes from test/setup.sh --release")
	}
	if _, err := os.Stat("/sys/fs/cgroup/memory"); err != nil && nodes > 0 {
		skip.Test(t, "the nodes need cgroup v1: %v", err)
	}

	c := &cluster{dir: filepath.Join(t.TempDir(), "cluster"), work: t.TempDir()}
	deploy, err := filepath.Abs(filepath.Join(top, "deploy"))
	require.NoError(t, err)
	require.NoError(t, os.Symlink(deploy, filepath.Join(c.work, "deploy")))

	script := exec.Command("./cluster.sh", c.dir, strconv.Itoa(nodes))
	script.Stderr = os.Stderr
	stdout, err := script.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, script.Start())
	t.Cleanup(func() {
		_ = script.Process.Signal(syscall.SIGTERM) // it may have failed already
		_ = script.Wait()
	})

	if line, _ := bufio.NewReader(stdout).ReadString('\n'); !strings.HasPrefix(line, "ready") {
		logs, _ := exec.Command("sh", "-c", `tail -n 5 "$0"/logs/*`, c.dir).CombinedOutput()
		t.Fatalf("the cluster did not start: %s\n%s", line, logs)
	}

	t.Cleanup(func() {
		if t.Failed() && nodes > 0 {
			state, _ := c.try(`kubectl get pods -A -o wide
				kubectl get events -A --field-selector type=Warning
				kubectl -n fencelock logs -l app.kubernetes.io/name=fencelock --prefix --tail 20 --ignore-errors | cut -c 1-300`)
			t.Log(state)
		}
	})
	return c
}

// try runs a shell script beside the API server, and returns its standard output. An error includes its standard error.
func (c *cluster) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()

	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, filepath.Join(c.dir, "enter"), "bash", "-ec", script)
	cmd.Dir = c.work
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second

	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

// run is like try, but stops the test if the script fails.
func (c *cluster) run(t *testing.T, script string) string {
	t.Helper()
	out, err := c.try(script)
	if err != nil {
		t.Fatalf("%s\nfailed: %v\n%s", script, err, out)
	}
	return out
}

// await repeats a script until it succeeds.
func (c *cluster) await(t *testing.T, script string) {
	t.Helper()
	c.run(t, "until "+script+"; do sleep 1; done")
}

// wantRefusal checks that a script fails with an error that contains reason.
func (c *cluster) wantRefusal(t *testing.T, script, reason string) {
	t.Helper()
	if _, err := c.try(script); err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("%s: got %v, want an error with %q", script, err, reason)
	}
}

// write saves a file where commands run.
func (c *cluster) write(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(c.work, name), []byte(text), 0o600))
}
