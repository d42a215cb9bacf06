package disk

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// CreateInMemory creates a file that needs no writable file system, and that ends when it is closed. Until then, this
// process can open it again by its Name.
func CreateInMemory() (*os.File, error) {
	fd, err := unix.MemfdCreate("fencelock", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create a file in memory: %w", err)
	}
	return os.NewFile(uintptr(fd), fmt.Sprintf("/proc/self/fd/%d", fd)), nil
}
