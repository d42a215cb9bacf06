package filefence

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fencelock/fencelock/fencing"
)

// prepareSide writes the side file that will raise the fence.
func (a *attempt) prepareSide(seq fencing.Sequencer) error {
	return a.prepare(newSide, a.sidePath(), a.sideMode(), func(next *os.File) error {
		_, err := next.WriteString(encode(seq))
		return err
	})
}

// prepareData writes what the readers return to the file that will replace the old one.
func (a *attempt) prepareData(readers ...io.Reader) error {
	if _, err := a.info(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return a.prepare(newData, a.path, a.config.Mode, func(next *os.File) error {
		for _, r := range readers {
			if _, err := io.Copy(next, r); err != nil {
				return err
			}
		}
		return nil
	})
}

// prepareAppend copies the file and adds data at the end.
func (a *attempt) prepareAppend(data io.Reader) error {
	if _, err := a.info(); errors.Is(err, fs.ErrNotExist) {
		return a.prepareData(data)
	} else if err != nil {
		return err
	}
	source, err := os.Open(a.path)
	if err != nil {
		return retryIfGone(err)
	}
	a.source = source
	return a.prepareData(source, data)
}

// openFile opens the file for reading, unless somebody has taken over and may have
// changed it. Reading needs no lock, because files are replaced, never changed.
func (a *attempt) openFile() (file *os.File, err error) {
	if _, err = a.info(); err == nil {
		file, err = os.Open(a.path)
	}
	held, lost := isAt(a.side, a.sidePath())
	if held && lost == nil {
		return file, err
	}
	if file != nil {
		file.Close()
	}
	if lost != nil {
		return nil, lost
	}
	return nil, errRetry
}

// replace renames the prepared file over the old one.
func (a *attempt) replace() error {
	a.step("rename .data")
	next, err := a.put(newData, a.at(newData), a.path)
	if err != nil {
		return err
	}
	next.Close() // it was synced before
	return a.finish()
}

// replaceCopied is like replace, but only if the file is still the one that was copied.
// While source is open, no other file can have its identity.
func (a *attempt) replaceCopied() error {
	same := false
	if a.source == nil {
		_, err := os.Stat(a.path)
		same = errors.Is(err, fs.ErrNotExist)
	} else {
		same, _ = isAt(a.source, a.path)
	}
	if !same {
		return errRetry
	}
	return a.replace()
}

// prepareDelete creates a directory to move the file into. The file can only be moved
// there while the directory exists.
func (a *attempt) prepareDelete() error {
	a.step("create .gone")
	if err := os.Mkdir(a.at(gone), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(a.at(gone))
	if err != nil {
		return retryIfGone(err)
	}
	return a.keep(gone, dir)
}

func (a *attempt) remove() error {
	_, err := a.info()
	if err == nil {
		a.step("remove the file")
		err = os.Rename(a.path, filepath.Join(a.at(gone), "file"))
	}
	if err == nil {
		return a.finish()
	}
	if _, there := os.Stat(a.at(gone)); errors.Is(there, fs.ErrNotExist) {
		return errRetry
	}
	return err
}

// finish makes a change that is already visible durable.
func (a *attempt) finish() error {
	if err := a.syncDir(); err != nil {
		return fmt.Errorf("%w: the change can be seen, but may not outlast a power failure: %w", fencing.ErrUncertain, err)
	}
	return nil
}

// info describes the file. It refuses anything that a rename would destroy or that a read
// would block on.
func (a *attempt) info() (fs.FileInfo, error) {
	info, err := os.Stat(a.path)
	if err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is no regular file: %v", a.path, info.Mode())
	}
	return info, err
}

// prepare fills and syncs a file that will replace the one at path. The new file gets
// that one's mode and owner, or mode if there is none yet. It is locked.
func (a *attempt) prepare(name, path string, mode fs.FileMode, fill func(*os.File) error) error {
	old, err := os.Stat(path)
	if err == nil {
		mode = 0o600 // until its owner is known
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	a.step("create " + name)
	next, err := os.OpenFile(a.at(name), os.O_RDWR|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	if err := a.keep(name, next); err != nil {
		return err
	}
	return a.fill(next, name, old, fill)
}

func (a *attempt) fill(next *os.File, name string, old fs.FileInfo, fill func(*os.File) error) error {
	if old != nil {
		if err := keepOwner(next, old); err != nil {
			return fmt.Errorf("keep the owner: %w", err)
		}
		if err := next.Chmod(old.Mode()); err != nil {
			return fmt.Errorf("keep the mode: %w", err)
		}
	}
	a.step("fill " + name)
	if err := fill(next); err != nil {
		return err
	}
	a.step("sync " + name)
	return next.Sync()
}

func (a *attempt) syncDir() error {
	a.step("sync the directory")
	dir, err := os.Open(filepath.Dir(a.path))
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}
