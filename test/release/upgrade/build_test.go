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

// These commits count as released, although they have no tags. CHANGELOG.md names them under "Upgrading".
const (
	firstRelease  = "19a61f08" // has no updates over HTTP, no request IDs, and no labels in its history
	secondRelease = "19cb634f"
)

// build is one version of the binary.
type build struct {
	name      string // "old" or "new"
	source    string // the path of its tree
	fencelock string // the path of the binary
	version   string // what its members report
}

// releases returns the releases before HEAD, oldest first. A tag on HEAD itself is the release that is being tested.
func releases(t *testing.T) []string {
	t.Helper()
	if run(t, root, "git", "rev-parse", "--is-shallow-repository") == "true" {
		t.Fatal(`this is a shallow clone, so the releases cannot be built; run "git fetch --unshallow --tags" first`)
	}

	tags := run(t, root, "git", "-c", "versionsort.suffix=-", "tag", "--list", "v[0-9]*",
		"--merged=HEAD", "--no-contains=HEAD", "--sort=version:refname")
	return append([]string{firstRelease, secondRelease}, strings.Fields(tags)...)
}

func lastRelease(t *testing.T) string {
	t.Helper()
	all := releases(t)
	t.Logf("the last release is %s", all[len(all)-1])
	return all[len(all)-1]
}

// extract writes files of a release into a directory: those that match Git's pathspecs, or else all.
func extract(t *testing.T, release, dir string, pathspecs ...string) {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "source.tar")
	run(t, root, "git", append([]string{"archive", "--output", archive, release, "--"}, pathspecs...)...)
	run(t, dir, "tar", "-xf", archive)
}

// buildRelease compiles a release, without touching the working tree.
func buildRelease(t *testing.T, release string) *build {
	t.Helper()
	source := t.TempDir()
	extract(t, release, source)
	return compile(t, "old", source)
}

// compile builds the binary of a source tree.
func compile(t *testing.T, name, source string) *build {
	t.Helper()
	folder := t.TempDir()
	b := &build{name: name, source: source, fencelock: filepath.Join(folder, "fencelock")}
	run(t, source, "go", "build", "-trimpath", "-o", b.fencelock, "./cmd/fencelock")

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
