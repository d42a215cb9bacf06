package filefence

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// These files are prepared next to the file, as "report.json.fence.ID.data".
const (
	newSide = ".side"
	newData = ".data"
	gone    = ".gone" // a directory into which the file is moved to delete it
)

// idLength gives 50 random bits, and leaves room in a file name, which can have 255
// bytes.
const idLength = 10

// workspace holds what one operation has prepared and will rename under the lock. Removing
// these files leaves the operation with nothing to rename.
type workspace struct {
	dir      directory
	name     string // the data file's name
	id       string
	prepared map[string]*os.File // keyed by suffix; locked as long as the process lives
}

func newWorkspace(dir directory, name string) workspace {
	return workspace{dir: dir, name: name, id: rand.Text()[:idLength], prepared: map[string]*os.File{}}
}

// at returns the full name of a prepared file.
func (w workspace) at(name string) string { return w.name + sideSuffix + "." + w.id + name }

// keep locks a file that was just created, and keeps it open.
func (w workspace) keep(name string, f *os.File) error {
	w.prepared[name] = f
	locked, err := tryFlock(f)
	if err == nil && !locked {
		return errRetry // another process considers it abandoned, and is removing it
	}
	return err
}

// put renames a prepared file and returns it. If the file is gone, another process has
// taken over.
func (w workspace) put(name, from, to string) (*os.File, error) {
	if err := w.dir.Rename(from, to); err != nil {
		return nil, retryIfGone(err)
	}
	f := w.prepared[name]
	delete(w.prepared, name)
	return f, nil
}

// clear removes prepared files that were not used.
func (w workspace) clear() {
	for name, f := range w.prepared {
		f.Close()
		_ = w.discard(w.id, name) // if this fails, the next operation that raises the fence tries again
	}
}

// discard removes a file or directory that an operation prepared. Inside a directory, it removes only the file that was deleted.
func (w workspace) discard(id, name string) error {
	full := w.name + sideSuffix + "." + id + name
	err := w.dir.Remove(full)
	if name == gone && errors.Is(err, syscall.ENOTEMPTY) {
		if err = w.removeIn(full, func(entry string) bool { return entry == id }); err == nil {
			err = w.dir.Remove(full)
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// removeIn removes the matching entries of one of the fence's directories.
func (w workspace) removeIn(name string, matches func(entry string) bool) error {
	sub, err := w.dir.enter(name)
	if err != nil {
		return err
	}
	defer sub.Close()

	entries, err := sub.names()
	for _, entry := range entries {
		if !matches(entry) {
			continue
		}
		if err := sub.Remove(entry); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return err
}

// clearOthers removes files that others have prepared: all of them, or only those of dead
// processes.
func (w workspace) clearOthers(all bool) error {
	entries, err := w.dir.names()
	for _, entry := range entries {
		id, name, ours := parse(entry, w.name)
		if !ours || id == w.id || (!all && w.inUse(entry)) {
			continue
		}
		if err := w.discard(id, name); err != nil && all {
			return retryIfGone(err)
		}
	}
	return err
}

// clearSecondName removes the side file's temporary name, in case its creator died before removing it.
func (w workspace) clearSecondName(side *os.File) {
	entries, _ := w.dir.names()
	for _, entry := range entries {
		if _, name, ours := parse(entry, w.name); ours && name == newSide {
			if same, _ := w.dir.isAt(side, entry); same {
				_ = w.dir.Remove(entry)
			}
		}
	}
}

// parse splits the name of a prepared file. It is strict, so that other programs' files are not mistaken for ours.
func parse(entry, base string) (id, name string, ours bool) {
	rest, found := strings.CutPrefix(entry, base+sideSuffix+".")
	dot := strings.LastIndexByte(rest, '.')
	if !found || dot != idLength {
		return "", "", false
	}
	id, name = rest[:dot], rest[dot:]
	return id, name, name == newSide || name == newData || name == gone
}

// isID reports whether s can be the id of an operation.
func isID(s string) bool {
	return len(s) == idLength && strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == ""
}

// inUse reports whether a process has locked the file or directory with that name.
func (w workspace) inUse(name string) bool {
	if info, err := w.dir.Lstat(name); err != nil || (!info.Mode().IsRegular() && !info.IsDir()) {
		return false
	}

	f, err := w.dir.OpenFile(name, os.O_RDONLY|nonblocking, 0)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer f.Close()
	free, err := tryFlock(f)
	return err != nil || !free
}

// announce tells other processes that the operation is taking over, by moving its side
// file into a directory that exists only during a takeover.
func (w workspace) announce() error {
	if dir, err := w.dir.mkdir(w.name + takingSuffix); err == nil {
		dir.Close()
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}

	return retryIfGone(w.inTaking(func() error {
		if _, err := w.dir.stat(w.name+takingSuffix, fs.ModeDir); err != nil {
			return err
		}
		return w.dir.Rename(w.at(newSide), w.taking())
	}))
}

// withdraw undoes announce.
func (w workspace) withdraw() {
	if w.removeIn(w.name+takingSuffix, func(entry string) bool { return entry == w.id }) == nil {
		_ = w.dir.Remove(w.name + takingSuffix) // fails unless it is empty
	}
}

// taking returns the name of the side file of an operation that is taking over.
func (w workspace) taking() string { return filepath.Join(w.name+takingSuffix, w.id) }

// stopOthers stops operations that are about to take over.
func (w workspace) stopOthers() error {
	err := w.inTaking(func() error {
		return w.removeIn(w.name+takingSuffix, func(entry string) bool { return isID(entry) && entry != w.id })
	})
	if err == nil {
		_ = w.dir.Remove(w.name + takingSuffix) // fails unless it is empty
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// inTaking runs a step that needs access to the takeover directory. Another user may have created the
// directory and been stopped before making it shared. In that case it is still empty, and can be removed.
func (w workspace) inTaking(step func() error) error {
	err := step()
	if errors.Is(err, fs.ErrPermission) {
		_ = w.dir.Remove(w.name + takingSuffix)
		err = step()
	}
	return err
}

// retryIfGone returns errRetry if the operation's prepared files were removed, or if it tried
// to remove files that are in use.
func retryIfGone(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTEMPTY) {
		return errRetry
	}
	return err
}
