package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fencelock/fencelock/cluster/internal/integrity"
)

// OpenStopped locks the directory of a stopped member for reading, checks its files, and returns its newest database.
// It writes nothing, so the directory may be read-only. The caller must close the Dir, and use it for nothing else.
func OpenStopped(path string) (*Dir, integrity.Latest, error) {
	dir := &Dir{path: path}
	if _, err := os.ReadDir(filepath.Join(path, "member", "wal")); errors.Is(err, fs.ErrPermission) {
		return nil, integrity.Latest{}, fmt.Errorf("%w; run this as the user that runs the member", err)
	}
	if !dir.HasData() && dir.Ran() {
		return nil, integrity.Latest{}, fmt.Errorf("%w: its log is gone; use another member's directory, or your latest backup",
			integrity.ErrDamaged)
	}
	if !dir.HasData() {
		return nil, integrity.Latest{}, errors.New("it contains no member data; name the directory that was the member's --data-dir")
	}

	var err error
	dir.lock, err = lockFile(filepath.Join(path, "lock"), os.O_RDONLY)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a copy of the directory may lack that file
		return nil, integrity.Latest{}, err
	}

	latest, err := integrity.Files(path).Latest()
	if errors.Is(err, integrity.ErrLocked) {
		err = ErrInUse
	}
	if err != nil {
		dir.Close()
		return nil, integrity.Latest{}, err
	}
	return dir, latest, nil
}
