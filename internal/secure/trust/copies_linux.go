package trust

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// copiedFile is a file in memory, which ends with the process.
type copiedFile struct {
	path string
	file *os.File
}

// newCopiedFile returns an empty file. name appears only in the list of the process's open files.
func newCopiedFile(name string) (*copiedFile, error) {
	fd, err := unix.MemfdCreate(filepath.Base(name), unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return &copiedFile{path: fmt.Sprintf("/proc/self/fd/%d", fd), file: os.NewFile(uintptr(fd), name)}, nil
}

// replace puts another file behind the same path, so that a reader never sees a part of text.
func (c *copiedFile) replace(text []byte) error {
	next, err := newCopiedFile(c.file.Name())
	if err != nil {
		return err
	}
	defer next.close()

	if _, err := next.file.Write(text); err != nil {
		return err
	}
	return unix.Dup3(int(next.file.Fd()), int(c.file.Fd()), unix.O_CLOEXEC)
}

func (c *copiedFile) close() { _ = c.file.Close() }
