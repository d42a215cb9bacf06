//go:build system

// Package deploy tests the Dockerfile and the files in deploy/. It builds the image
// with the local Docker engine and runs a cluster of three through container faults.
package deploy

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	top = "../../.."

	// testTimeout bounds steps whose duration is not under test.
	testTimeout = time.Minute
	poll        = 100 * time.Millisecond

	// buildTimeout bounds steps that may have to compile the whole program.
	buildTimeout = 10 * time.Minute
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// run runs a command, and returns its standard output. An error includes all of its output.
func run(ctx context.Context, timeout time.Duration, stdin []byte, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	var stderr bytes.Buffer
	cmd.Stdin = bytes.NewReader(stdin)
	cmd.Stderr = &stderr
	// The image must also build with the legacy builder.
	cmd.Env = append(os.Environ(), "DOCKER_BUILDKIT=0")

	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, out, stderr.String())
	}
	return strings.TrimSpace(string(out)), err
}

func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out, err := run(t.Context(), testTimeout, nil, args...)
	require.NoError(t, err)
	return out
}
