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
type Copies struct {
	dir   string
	paths map[string]string // maps the path of an original to that of its copy
}

// NewCopies copies those of the files that need it into dir, which it empties first. It ignores empty paths.
// Even after an error, the caller calls Remove.
func NewCopies(dir string, paths ...string) (*Copies, error) {
	c := &Copies{dir: dir, paths: map[string]string{}}
	if err := c.Remove(); err != nil {
		return nil, err
	}

	for i, path := range paths {
		if path == "" || !isMarked(path) {
			continue
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return c, err
		}
		c.paths[path] = filepath.Join(dir, strconv.Itoa(i)+".pem")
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
	if copied, ok := c.paths[path]; ok {
		return copied
	}
	return path
}

// update brings the copy of a file up to date. It fails if the file needs a copy but had none at the start, because etcd
// keeps the path that it was given.
func (c *Copies) update(path string) error {
	copied, ok := c.paths[path]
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
	if old, err := os.ReadFile(copied); err == nil && bytes.Equal(old, text) {
		return nil
	}
	if err := os.WriteFile(copied+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(copied+".new", copied)
}

// Remove deletes the copies. c may be nil.
func (c *Copies) Remove() error {
	if c == nil {
		return nil
	}
	return os.RemoveAll(c.dir)
}
