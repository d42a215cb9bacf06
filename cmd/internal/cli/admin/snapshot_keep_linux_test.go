package admin

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The last snapshot of a lost cluster cannot be opened while another program locks it. That does not make it damaged.
func TestSnapshotKeepSparesALockedFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	save := func() {
		clitest.At(clustertest.Start(t, 1).Endpoints()...).Run("snapshot", "save", "--keep", "1", dir).Want(t, app.ExitOK)
	}

	save()
	last := require.Must(os.Open(filepath.Join(dir, fileNames(t, dir))))(t)
	defer last.Close()
	require.NoError(t, syscall.Flock(int(last.Fd()), syscall.LOCK_EX))

	save()
	if _, err := os.Stat(last.Name()); err != nil {
		t.Errorf("got %v, want the last snapshot of the first cluster to be kept", err)
	}
}
