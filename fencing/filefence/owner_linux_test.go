package filefence_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The side file stays private where others cannot replace it.
func TestPrivateSideFile(t *testing.T) {
	for _, mode := range []fs.FileMode{0o755, 0o777 | fs.ModeSticky} {
		path := filepath.Join(t.TempDir(), "report")
		require.NoError(t, os.Chmod(filepath.Dir(path), mode))
		mustWrite(t, newFile(t, filefence.Config{Path: path}), 1, "x")
		info, err := os.Stat(path + ".fence")
		require.NoError(t, err)
		if info.Mode() != 0o600 {
			t.Errorf("in a directory with the mode %v: got %v, want 0600", mode, info.Mode())
		}
	}
}
