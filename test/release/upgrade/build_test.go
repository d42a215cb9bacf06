//go:build release && linux

package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

const root = "../../.."

// beforeFirstRelease stands in for the last release until there is a tag. CHANGELOG.md names it under "Upgrading".
const beforeFirstRelease = "19a61f08e4a73134a977edff1bef6eaeb0300c6c"

// build is one version of the programs.
type build struct {
	name      string // "old" or "new"
	fencelock string // the path of the binary
	chaos     string // the path of test/faults/chaos, whose client mode generates load with this version's Go client
	version   string // what its members report
}

// lastRelease returns the newest release before HEAD. A tag on HEAD itself is the release that is being tested.
func lastRelease(t *testing.T) string {
	t.Helper()
	if run(t, root, "git", "rev-parse", "--is-shallow-repository") == "true" {
		t.Fatal(`this is a shallow clone, so the last release cannot be built; run "git fetch --unshallow --tags" first`)
	}

	tags := run(t, root, "git", "-c", "versionsort.suffix=-", "tag", "--list", "v[0-9]*",
		"--merged=HEAD", "--no-contains=HEAD", "--sort=-version:refname")
	if newest, _, _ := strings.Cut(tags, "\n"); newest != "" {
		return newest
	}
	return beforeFirstRelease
}

// extractLastRelease writes files of the last release into a directory: those that match Git's pathspecs, or else all.
func extractLastRelease(t *testing.T, dir string, pathspecs ...string) {
	t.Helper()
	release := lastRelease(t)
	t.Logf("the last release is %s", release)

	archive := filepath.Join(t.TempDir(), "source.tar")
	run(t, root, "git", append([]string{"archive", "--output", archive, release, "--"}, pathspecs...)...)
	run(t, dir, "tar", "-xf", archive)
}

// buildLastRelease compiles the last release, without touching the working tree.
func buildLastRelease(t *testing.T) *build {
	t.Helper()
	source := t.TempDir()
	extractLastRelease(t, source)
	return compile(t, "old", source)
}

// compile builds the programs of a source tree.
func compile(t *testing.T, name, source string) *build {
	t.Helper()
	folder := t.TempDir()
	run(t, source, "go", "build", "-trimpath", "-o", folder, "./cmd/fencelock", "./test/faults/chaos")
	b := &build{name: name, fencelock: filepath.Join(folder, "fencelock"), chaos: filepath.Join(folder, "chaos")}

	var printed struct{ Version string }
	require.NoError(t, json.Unmarshal([]byte(run(t, folder, b.fencelock, "version", "--output", "json")), &printed))
	b.version = printed.Version
	return b
}

// run runs a command in a directory, and returns its standard output. The test fails if the command does.
func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := output(cmd)
	require.NoError(t, err)
	return out
}

// command returns a fencelock command of this version for a cluster.
func (b *build) command(ctx context.Context, c *cluster, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, b.fencelock, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(c.endpoints(), ",")}
	return cmd
}

// run runs a fencelock command of this version, and returns its standard output. The test fails if the command does.
func (b *build) run(t *testing.T, c *cluster, args ...string) string {
	t.Helper()
	out, err := output(b.command(t.Context(), c, args...))
	if err != nil {
		t.Fatalf("the %s client: %v", b.name, err)
	}
	return out
}

// output runs a command, and returns its standard output. An error includes its standard error.
func output(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, stderr.String())
	}
	return strings.TrimSpace(string(out)), err
}
