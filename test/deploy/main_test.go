// Package deploy tests the Dockerfile and the files in deploy/. It builds the image
// with the local Docker engine and runs a cluster of three through container faults.
package deploy

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
)

const (
	top = "../.."

	// limit is the timeout for steps whose duration is not under test.
	limit = time.Minute

	// buildLimit bounds steps that may have to compile the whole program.
	buildLimit = 10 * time.Minute
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func run(ctx context.Context, within time.Duration, stdin []byte, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	var errors bytes.Buffer
	cmd.Stdin, cmd.Stderr = bytes.NewReader(stdin), &errors
	// The image must also build with the legacy builder.
	cmd.Env = append(os.Environ(), "DOCKER_BUILDKIT=0")
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, out, errors.String())
	}
	return strings.TrimSpace(string(out)), err
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func second[A any](_ A, err error) error { return err }

func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out, err := run(t.Context(), limit, nil, args...)
	must(t, err)
	return out
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(limit)
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for !holds() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s", limit, what)
		}
		<-ticker.C
	}
}

func read(t *testing.T, name string) string {
	t.Helper()
	return string(readAt(t, filepath.Join(top, name)))
}
