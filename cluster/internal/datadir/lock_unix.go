//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// lockFile locks the file until unlockFile is called; the kernel releases the lock when the
// process dies. Opening the same path again fails, even in the same process. The file is
// never deleted: otherwise two processes could lock two files with the same name.
func lockFile(path string, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}

	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		return f, nil
	}

	_ = f.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, ErrInUse
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// unlockFile unlocks and closes the file. Closing alone is not enough: a child process shares
// the descriptor, and with it the lock, from its fork until its exec.
func unlockFile(f *os.File) {
	if file, err := f.SyscallConn(); err == nil {
		_ = file.Control(func(fd uintptr) { _ = unix.Flock(int(fd), unix.LOCK_UN) })
	}
	_ = f.Close()
}
