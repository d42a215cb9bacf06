package filefence

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/fencelock/fencelock/fencing"
)

// prepareSide writes the side file that will raise the fence. The first side file copies the data
// file's owner and permissions, so that everyone who can use the file can use its fence.
func (a *attempt) prepareSide(seq fencing.Sequencer) error {
	old, err := a.openModel(a.sideName())
	if errors.Is(err, fs.ErrNotExist) {
		old, err = a.openModel(a.name)
	}
	if err == nil {
		defer old.Close()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	a.raised = newRecord(seq)
	return a.prepare(newSide, old, strings.NewReader(a.raised.encode()))
}

// prepareData writes the file that will replace the old one.
func (a *attempt) prepareData(data io.Reader) error {
	old, err := a.openModel(a.name)
	if err == nil {
		defer old.Close()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return a.prepare(newData, old, data)
}

// openModel opens a file whose permissions a new one is to get. Either kind of access will do for that.
func (a *attempt) openModel(name string) (*os.File, error) {
	file, err := a.dir.open(name, os.O_RDONLY)
	if errors.Is(err, fs.ErrPermission) {
		file, err = a.dir.open(name, os.O_WRONLY)
	}
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%w (to share the file, let a group of all its users read and write it and its side file)", err)
	}
	return file, err
}

// prepareAppend copies the file and adds data at the end.
func (a *attempt) prepareAppend(data io.Reader) (err error) {
	a.source, err = a.openContents()
	if errors.Is(err, fs.ErrNotExist) {
		return a.prepareData(data)
	} else if err != nil {
		return err
	}
	return a.prepare(newData, a.source, io.MultiReader(a.source, data))
}

// openContents opens the file for reading. It refuses a hard link, which could expose another file's contents.
func (a *attempt) openContents() (*os.File, error) {
	file, err := a.dir.open(a.name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	if err := checkOneName(file); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// openFile opens the file for reading, unless another operation has taken over and may have changed
// it. Reading needs no lock, because files are replaced, never modified in place.
func (a *attempt) openFile() (*os.File, error) {
	file, err := a.openContents()
	held, lost := a.dir.isAt(a.side, a.sideName())
	if held {
		return file, err
	}
	if file != nil {
		file.Close()
	}
	return nil, cmp.Or(lost, errRetry)
}

// replace renames the prepared file over the old one.
func (a *attempt) replace() error {
	written, err := a.prepared[newData].Stat()
	if err != nil {
		return err
	}
	if err := a.countChange(); err != nil {
		return err
	}

	a.step("rename .data")
	next, err := a.put(newData, a.at(newData), a.name)
	if err != nil {
		return renameError(err)
	}
	next.Close() // the file has already been synced
	return a.finish(written)
}

// replaceCopied is like replace, but only if the file is still the one that was copied.
// While source is open, no other file can have its identity.
func (a *attempt) replaceCopied() error {
	same := false
	if a.source == nil {
		_, err := a.info()
		same = errors.Is(err, fs.ErrNotExist)
	} else {
		same, _ = a.dir.isAt(a.source, a.name)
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
	dir, err := a.dir.mkdir(a.at(gone))
	if err != nil {
		return err
	}
	return a.keep(gone, dir)
}

func (a *attempt) remove() error {
	_, err := a.info()
	if err == nil {
		err = a.countChange()
	}
	if err == nil {
		a.step("remove the file")
		if _, err = a.dir.stat(a.at(gone), fs.ModeDir); err == nil {
			err = renameError(a.dir.Rename(a.name, filepath.Join(a.at(gone), a.id)))
		}
	}
	if err == nil {
		return a.finish(nil)
	}

	if _, there := a.dir.Lstat(a.at(gone)); errors.Is(err, fs.ErrNotExist) && errors.Is(there, fs.ErrNotExist) {
		return errRetry
	}
	return err
}

// renameError wraps a rename's error in fencing.ErrUncertain, unless it proves that nothing changed; see the package comment.
func renameError(err error) error {
	for _, proof := range []error{
		nil, errRetry, fs.ErrNotExist, fs.ErrPermission,
		syscall.EROFS, syscall.ENOSPC, syscall.EDQUOT, syscall.EBUSY, syscall.EXDEV, syscall.EISDIR, syscall.ENOTDIR,
	} {
		if errors.Is(err, proof) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
}

// finish makes a visible change durable. now describes the file, or is nil if the file was deleted.
func (a *attempt) finish(now fs.FileInfo) error {
	a.holder.Remember(a.positionOf(now))
	if err := a.syncDir(); err != nil {
		// The cause is not wrapped, or it could look like a missing file.
		return fmt.Errorf("%w: the change can be seen, but may not last: %v", fencing.ErrUncertain, err)
	}
	a.changed = true
	return nil
}

// info describes the file.
func (a *attempt) info() (fs.FileInfo, error) { return a.dir.stat(a.name, 0) }

// prepare fills, syncs and locks a new file. It gets the permissions and owner of old, or Config.Mode if old is nil.
func (a *attempt) prepare(name string, old *os.File, contents io.Reader) error {
	a.step("create " + name)
	next, err := a.dir.OpenFile(a.at(name), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := a.keep(name, next); err != nil {
		return err
	}

	var always rights // what the owner may do in any case
	if name == newSide {
		always = mayReadWrite
	}
	if old == nil {
		err = a.dir.share(next, a.config.Mode|fs.FileMode(always)<<6)
	} else {
		err = a.dir.imitate(next, old, always)
	}
	if err == nil && name == newSide {
		err = a.dir.admitWriters(next)
	}
	if err != nil {
		return err
	}

	a.step("fill " + name)
	if _, err := io.Copy(next, contents); err != nil {
		return err
	}
	_ = touch(next) // a failure only makes the position less precise
	a.step("sync " + name)
	return next.Sync()
}

// syncDir syncs the directory. It fails if the directory has been moved, because the change is then not at the expected path.
func (a *attempt) syncDir() error {
	a.step("sync the directory")
	dir, err := a.dir.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()

	mine, err := dir.Stat()
	if err != nil {
		return err
	}
	if there, err := os.Stat(a.dir.Name()); err != nil || !os.SameFile(mine, there) {
		return fmt.Errorf("%s has been moved or removed", a.dir.Name())
	}
	return dir.Sync()
}
