//go:build system

package deploy

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
)

type containers struct {
	project          string
	env              []string
	ports, httpPorts []int
}

var members = []string{"m1", "m2", "m3"}

// startContainers runs deploy/compose.yaml as the operations guide says, and waits until all are ready.
func startContainers(t *testing.T, outside host) *containers {
	t.Helper()
	c := &containers{project: fmt.Sprintf("fencelock-test-%d", os.Getpid())}
	c.env = []string{"env", "FENCELOCK_IMAGE=" + outside.image, "COMPOSE_PROJECT_NAME=" + c.project}

	for i := range members {
		free, err := port.Free()
		require.NoError(t, err)
		http, err := port.Free()
		require.NoError(t, err)
		c.ports = append(c.ports, free)
		c.httpPorts = append(c.httpPorts, http)
		c.env = append(c.env, fmt.Sprintf("M%d_PORT=%d", i+1, free), fmt.Sprintf("M%d_HTTP_PORT=%d", i+1, http))
	}

	t.Cleanup(func() {
		if t.Failed() {
			out, err := run(context.Background(), testTimeout, nil, c.compose("logs", "--no-color", "--tail=30")...)
			t.Log(out, err)
		}
		cleanUp(t, c.compose("down", "--volumes", "--timeout=5")...)
	})

	endpoints := strings.NewReplacer("127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379", strings.Join(c.endpoints(), ","))
	outside.shell(t, c.env, endpoints.Replace(outside.composeUp))
	return c
}

func cleanUp(t *testing.T, args ...string) {
	if _, err := run(context.Background(), testTimeout, nil, args...); err != nil {
		t.Log(err)
	}
}

func (c *containers) compose(args ...string) []string {
	file := filepath.Join(top, "deploy", "compose.yaml")
	return append(append(c.env[:len(c.env):len(c.env)], "docker-compose", "--file="+file), args...)
}

func (c *containers) endpoints() []string {
	var list []string
	for _, port := range c.ports {
		list = append(list, fmt.Sprintf("127.0.0.1:%d", port))
	}
	return list
}

func (c *containers) id(t *testing.T, member string) string {
	t.Helper()
	id := mustRun(t, "docker", "ps", "--all", "--quiet", "--filter=label=com.docker.compose.project="+c.project,
		"--filter=label=com.docker.compose.service="+member)
	if id == "" || strings.Contains(id, "\n") {
		t.Fatalf("containers of %s: got %q, want one", member, id)
	}
	return id
}

func inspect(t *testing.T, id, format string) string {
	t.Helper()
	return mustRun(t, "docker", "inspect", "--format="+format, id)
}

func (c *containers) awaitHealth(t *testing.T, member string) {
	t.Helper()
	id := c.id(t, member)
	defer func() {
		if t.Failed() {
			t.Logf("the state of %s, with its last health checks: %s", member, inspect(t, id, "{{json .State}}"))
		}
	}()

	require.Eventually(t, testTimeout, poll, member+" is healthy", func() bool {
		return inspect(t, id, "{{.State.Status}} {{.State.Health.Status}}") == "running healthy"
	})
}

func (c *containers) network() string { return c.project + "_default" }

func took(since time.Time) time.Duration { return time.Since(since).Round(10 * time.Millisecond) }
