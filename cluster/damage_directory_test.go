package cluster_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// directory has the content of a data directory's files, by their relative paths.
type directory map[string][]byte

func readDirectory(t *testing.T, path string) directory {
	t.Helper()
	files := directory{}
	err := fs.WalkDir(os.DirFS(path), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(path, name))
		if strings.HasPrefix(name, "member/wal/") { // most of it is unused
			data = bytes.Clone(data[:min(len(data), 64<<10)])
		}
		files[name] = data
		return err
	})
	require.NoError(t, err)
	return files
}

// write creates a data directory with the files, and returns its path.
func (d directory) write(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, data := range d {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, data, 0o600))
	}
	return dir
}
