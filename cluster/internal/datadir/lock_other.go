//go:build !unix

package datadir

import (
	"fmt"
	"os"
)

// lockFile does not lock the file, because this system has no flock. Only the database's
// own lock remains, which checkData tries: it keeps out a second member once the first
// one has opened its database.
func lockFile(path string, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}
	return f, nil
}

func unlockFile(f *os.File) { _ = f.Close() }
