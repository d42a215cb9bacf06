//go:build !linux

package trust

import (
	"os"
	"path/filepath"
)

// copiedFile is a file in a directory that only its owner can open.
type copiedFile struct{ path string }

func newCopiedFile(path string) (*copiedFile, error) {
	return &copiedFile{path: path}, os.MkdirAll(filepath.Dir(path), 0o700)
}

// replace puts another file behind the same path, so that a reader never sees a part of text.
func (c *copiedFile) replace(text []byte) error {
	if err := os.WriteFile(c.path+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(c.path+".new", c.path)
}

func (*copiedFile) close() {}
