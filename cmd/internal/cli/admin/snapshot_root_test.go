//go:build system

package admin

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// onSmallDisk runs the program with dir on a file system of 2 MB, in a separate mount
// namespace. It returns the output, the exit code and the files left in dir.
func onSmallDisk(t *testing.T, dir string, args ...string) (output string, code int, rest string) {
	t.Helper()
	skip.UnlessRoot(t, "mounts a file system")
	if err := exec.CommandContext(t.Context(), "unshare", "-rm", "true").Run(); err != nil {
		skip.Test(t, "cannot mount a file system: a container needs --privileged")
	}

	const script = `mount -t tmpfs -o size=2m tmpfs "$1" && shift && "$@"; code=$?; echo; echo "left: $(ls -A "$DISK")"; exit $code`
	cmd := asProcess(t.Context(), t, []string{"unshare", "-rm", "sh", "-c", script, "sh", dir}, args...)
	cmd.Env = append(cmd.Env, "DISK="+dir)
	out, err := cmd.CombinedOutput()
	if err != nil && cmd.ProcessState == nil {
		t.Fatal(err)
	}

	output, rest, _ = strings.Cut(string(out), "\nleft: ")
	return output, cmd.ProcessState.ExitCode(), strings.TrimSpace(rest)
}

func TestSnapshotOnAFullDiskAsRoot(t *testing.T) {
	skip.UnlessLinux(t, "mount namespaces")
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	for i := range 60 {
		if _, err := etcd.Put(clitest.Context(t), fmt.Sprint(i), strings.Repeat("x", 64<<10)); err != nil {
			t.Fatal(err)
		}
	}
	file, disk := filepath.Join(t.TempDir(), "s.db"), t.TempDir()
	clitest.At(cluster.Endpoints()...).Run("snapshot", "save", file).Want(t, app.ExitOK)

	for _, args := range [][]string{
		{"snapshot", "restore", file, "--data-dir", disk},
		{"snapshot", "restore", file, "--data-dir", filepath.Join(disk, "new")},
		{"snapshot", "save", filepath.Join(disk, "s.db"), "--endpoints", cluster.Endpoint(0)},
	} {
		output, code, rest := onSmallDisk(t, disk, args...)
		if code != app.ExitFailure || !strings.Contains(output, "no space left on device") || rest != "" {
			t.Errorf("%v: exit code %d, %q, left %q; want %d, no space, nothing left", args, code, output, rest, app.ExitFailure)
		}
	}
}
