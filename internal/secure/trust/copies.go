package trust

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/secure/certs"
)

// Copies are the copies in plain UTF-8 of a member's PEM files that have a byte order mark. etcd takes only the paths of
// certificates and keys, and finds no PEM behind a mark. Other files are never copied, so most members have no copies.
// On Linux they are in memory, because keys must not end up in backups of the data directory.
type Copies struct {
	dir   string
	files map[string]*copiedFile // by the path of the original
}

// NewCopies copies those of the files that need it, and ignores empty paths. Systems other than Linux keep the copies in dir,
// which it removes first. Even after an error, the caller calls Remove.
func NewCopies(dir string, paths ...string) (*Copies, error) {
	c := &Copies{dir: dir, files: map[string]*copiedFile{}}
	if err := c.Remove(); err != nil {
		return nil, err
	}

	for i, path := range paths {
		if path == "" || c.files[path] != nil || !isMarked(path) {
			continue
		}
		copied, err := newCopiedFile(filepath.Join(dir, strconv.Itoa(i)+".pem"))
		if err != nil {
			return c, fmt.Errorf("copy %s without its byte order mark: %w", path, err)
		}
		c.files[path] = copied
		if err := c.update(path); err != nil {
			return c, err
		}
	}
	return c, nil
}

// isMarked reports whether etcd would read other text from a file than we do. The file has passed [certs.ReadPEM].
func isMarked(path string) bool {
	raw, err := os.ReadFile(path)
	return err == nil && !bytes.Equal(raw, input.Decode(raw))
}

// Of returns the path at which etcd can read a file.
func (c *Copies) Of(path string) string {
	if copied, ok := c.files[path]; ok {
		return copied.path
	}
	return path
}

// update brings the copy of a file up to date. It fails if the file needs a copy but had none at the start, because etcd
// keeps the path that it was given.
func (c *Copies) update(path string) error {
	copied, ok := c.files[path]
	if !ok && isMarked(path) {
		return fmt.Errorf("%s now has a byte order mark; restart the member, or save the file as UTF-8 without one", path)
	}
	if !ok {
		return nil
	}

	text, err := certs.ReadPEM("PEM file", path)
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(copied.path); err == nil && bytes.Equal(old, text) {
		return nil
	}
	return copied.replace(text)
}

// Remove deletes the copies. c may be nil.
func (c *Copies) Remove() error {
	if c == nil {
		return nil
	}
	for _, copied := range c.files {
		copied.close()
	}
	return os.RemoveAll(c.dir)
}
