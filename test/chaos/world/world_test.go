//go:build linux

package world

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/test/require"
	"github.com/fencelock/fencelock/test/skip"
)

// A power cut loses what was not synced.
func TestPowerCut(t *testing.T) {
	if os.Geteuid() != 0 {
		skip.Test(t, "only root has images here")
	}
	d, err := NewDisk(t.TempDir(), "cut", true)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.unmount()) })
	require.NoError(t, os.WriteFile(filepath.Join(d.Dir(), "synced"), []byte("text"), 0o600))
	require.NoError(t, d.sync())
	require.NoError(t, os.WriteFile(filepath.Join(d.Dir(), "written"), []byte("text"), 0o600))
	require.NoError(t, d.Copy())
	require.NoError(t, d.Restore())
	if text, err := os.ReadFile(filepath.Join(d.Dir(), "synced")); err != nil || string(text) != "text" {
		t.Errorf("the synced file has %q, %v", text, err)
	}
	if text, _ := os.ReadFile(filepath.Join(d.Dir(), "written")); string(text) == "text" {
		t.Error("what was not synced outlived the power cut")
	}
}
