//go:build unix

package datadir

import (
	"testing"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/internal/test/require"
)

// A child process has a copy of every descriptor between its fork and its exec.
func TestCloseUnlocksDespiteACopiedDescriptor(t *testing.T) {
	path := t.TempDir()
	dir, err := Open(path, zap.NewNop())
	require.NoError(t, err)
	copied, err := unix.Dup(int(dir.lock.Fd()))
	require.NoError(t, err)
	defer unix.Close(copied)
	dir.Close()

	dir, err = Open(path, zap.NewNop())
	require.NoError(t, err)
	dir.Close()
}
