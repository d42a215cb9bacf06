//go:build unix

package disk

import (
	"errors"
	"fmt"
	"os"
)

// SyncFolder syncs a directory, so that renames in it survive a power failure.
func SyncFolder(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	return nil
}
