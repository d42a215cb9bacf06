package admin

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestSnapshotKeep(t *testing.T) {
	t.Parallel()
	c, dir := clitest.At(clustertest.Start(t, 1).Endpoints()...), t.TempDir()
	untouched := []string{
		"backup.db", "backup.db.part", "fencelock-20200101T000000Z.db", "fencelock-20200101T000000,000Z.db",
		"fencelock-20200101T000000.000Z.db.gz", "fencelock-29990101T000000.000Z.db",
		"fencelock-20200105T000000.000Z.db.part", // another save is writing it
	}
	const abandoned = "fencelock-20200103T000000.000Z.db.part"
	for _, name := range append(untouched, "fencelock-20200102T000000.000Z.db", abandoned) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	require.NoError(t, os.Chtimes(filepath.Join(dir, abandoned), time.Time{}, time.Now().Add(-2*time.Hour)))
	const link = "fencelock-20200104T000000.000Z.db"
	require.NoError(t, os.Symlink("backup.db", filepath.Join(dir, link)))

	var saved []string
	for range 3 {
		made := clitest.Decode(t, c.Run("snapshot", "save", "--keep", "2", dir, "-o", "json").Want(t, app.ExitOK).Stdout)
		saved = append(saved, filepath.Base(made.(map[string]any)["path"].(string)))
	}

	names := slices.Concat(untouched, saved[1:], []string{link})
	slices.Sort(names)
	want := strings.Join(names, " ")
	if got := fileNames(t, dir); got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	down := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=200ms")
	down.Run("snapshot", "save", "--keep", "1", dir).Want(t, app.ExitFailure, "majority")
	if got := fileNames(t, dir); got != want {
		t.Errorf("after a failure: got %s, want %s", got, want)
	}

	c.Run("snapshot", "save", "--keep", "1", filepath.Join(dir, "unmounted")).Want(t, app.ExitFailure, "create it first")
	c.Run("snapshot", "save", "--keep", "0", dir).Want(t, app.ExitUsage, "--keep")
	c.Run("snapshot", "save", "--keep", "1", "-").Want(t, app.ExitUsage, "needs a directory")
}

// An empty cluster has taken the place of one whose data was lost, and its backups go to the same directory.
func TestSnapshotKeepSparesOtherClusters(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	save := func(c *clustertest.Cluster, keep string) string {
		t.Helper()
		result := clitest.At(c.Endpoints()...).Run("snapshot", "save", "--keep", keep, dir, "-o", "json").Want(t, app.ExitOK)
		return filepath.Base(clitest.Decode(t, result.Stdout).(map[string]any)["path"].(string))
	}
	want := func(names ...string) {
		t.Helper()
		if got, want := fileNames(t, dir), strings.Join(names, " "); got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
	}

	lost := clustertest.Start(t, 1)
	save(lost, "3")
	good := save(lost, "3")
	damaged := filepath.Join(dir, save(lost, "3"))
	content := []byte(require.File(t, damaged))
	content[len(content)-1] ^= 1
	require.NoError(t, os.WriteFile(damaged, content, 0o600))

	lost.Kill(0)
	require.NoError(t, os.RemoveAll(lost.Config(0).DataDir))
	lost.Restart()
	empty := lost
	save(empty, "3")
	second := save(empty, "3")

	// A change of members does not make it another cluster.
	etcd := empty.Client(t)
	added := require.Must(etcd.MemberAddAsLearner(t.Context(), []string{"http://" + clustertest.FreeAddress(t)}))(t)
	third := save(empty, "3")
	want(good, second, third)
	require.Must(etcd.MemberRemove(t.Context(), added.Member.ID))(t)
	fourth := save(empty, "1")
	want(good, fourth)

	other := clustertest.Start(t, 1)
	save(other, "3")
	want(good, fourth, save(other, "3"))
}

func TestSnapshotToStandardOutput(t *testing.T) {
	t.Parallel()
	endpoint := clustertest.Start(t, 1).Endpoint(0)
	c, file := clitest.At(endpoint), filepath.Join(t.TempDir(), "s.db")
	require.NoError(t, os.WriteFile(file, []byte(c.Run("snapshot", "save", "-").Want(t, app.ExitOK).Stdout), 0o600))
	c.Run("snapshot", "verify", file).Want(t, app.ExitOK)

	// If the output cannot be written, the command fails. It must not append another member's snapshot to the partial output.
	readOnly, err := os.Open(file)
	require.NoError(t, err)
	defer readOnly.Close()
	var stderr strings.Builder
	cmd := asProcess(t.Context(), t, nil, "snapshot", "save", "-", "--endpoints", endpoint+","+endpoint)
	cmd.Stdout, cmd.Stderr = readOnly, &stderr
	if err := cmd.Run(); err == nil || strings.Count(stderr.String(), "write /dev/stdout") != 1 {
		t.Errorf("got %v and %q, want one failure", err, stderr.String())
	}
}
