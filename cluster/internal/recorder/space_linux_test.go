//go:build system

package recorder_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// mount mounts a tmpfs of the given size. A separate shell unmounts it even if the test dies.
func mount(t *testing.T, dir, size string) {
	skip.UnlessRoot(t, "mounts a file system")
	require.NoError(t, os.MkdirAll(dir, 0o700))

	shell := exec.Command("sh", "-c", `mount -t tmpfs -o size="$1",mode=700 test "$0" || exit; echo; read _; umount -l "$0"`, dir, size)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, out := require.Must(shell.StdinPipe())(t), require.Must(shell.StdoutPipe())(t)
	require.NoError(t, shell.Start())
	t.Cleanup(func() {
		_ = in.Close()
		_ = shell.Wait()
	})
	if _, err := io.ReadFull(out, make([]byte, 1)); err != nil {
		skip.Test(t, "cannot mount a file system: a container needs --privileged")
	}
}

// occupy creates a file that fills its volume except for leave bytes, and returns its path.
func occupy(t *testing.T, path string, leave int64) string {
	free, _ := disk.Free(filepath.Dir(path))
	file := require.Must(os.Create(path))(t)
	defer file.Close()
	require.NoError(t, syscall.Fallocate(int(file.Fd()), 0, 0, free-leave))
	return path
}

// oldSegment returns the path of a segment that is older than all that a member writes, but within its limits.
func oldSegment(dataDir string) string {
	return filepath.Join(dataDir, "history", fmt.Sprintf("%s-0.jsonl", time.Now().UTC().Format("20060102T150405.000Z")))
}

func awaitRemoval(t *testing.T, path string) {
	t.Helper()
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the removal of "+path, func() bool {
		_, err := os.Stat(path)
		return os.IsNotExist(err)
	})
}

func TestHistoryGivesWayToEtcdAsRoot(t *testing.T) {
	var dir string
	members := startCluster(t, 1, func(cfg *cluster.Config) {
		dir = cfg.DataDir
		mount(t, dir, "420m")
	})
	c := newClient(t, client.Config{}, members.Endpoints()...)
	mustHold(t, c, "a", "ann")
	awaitHistory(t, c, history.Query{}, "acquired a ann")

	awaitRemoval(t, occupy(t, oldSegment(dir), 200<<20))

	members.Stop(0)
	occupy(t, oldSegment(dir), 0)
	members.Restart(0)
	awaitHistory(t, c, history.Query{}, "acquired a ann")

	// With nothing left to remove, the member stops recording until there is room.
	other := occupy(t, filepath.Join(dir, "other"), 200<<20)
	mustHold(t, c, "b", "bob")
	awaitHistory(t, c, history.Query{Name: "b"}, "no record before", "gap")
	require.NoError(t, os.Remove(other))
	awaitHistory(t, c, history.Query{Name: "b"}, "acquired b bob", "no record before")
}

func TestHistoryFreesItsOwnFullVolumeAsRoot(t *testing.T) {
	var dir string
	members := startCluster(t, 1, func(cfg *cluster.Config) {
		dir = cfg.DataDir
		mount(t, filepath.Join(dir, "history"), "6m")
	})
	c := newClient(t, client.Config{}, members.Endpoints()...)
	awaitHistory(t, c, history.Query{})

	members.Stop(0)
	occupy(t, oldSegment(dir), 0)
	members.Restart(0)

	mustHold(t, c, "a", "ann")
	awaitFile(t, members, 0, `"ann"`)
}
