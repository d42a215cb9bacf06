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
	path     string // the file's, with links resolved
	id       string
	prepared map[string]*os.File // by the end of its name; locked as long as the process lives
}

func newWorkspace(path string) workspace {
	return workspace{path: path, id: rand.Text()[:idLength], prepared: map[string]*os.File{}}
}

// at returns the path of a prepared file.
func (w workspace) at(name string) string { return w.path + sideSuffix + "." + w.id + name }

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
	if err := os.Rename(from, to); err != nil {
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
		os.RemoveAll(w.at(name)) // if this fails, the next operation that raises the fence does it
	}
}

// clearOthers removes files that others have prepared: all of them, or only those of dead
// processes.
func (w workspace) clearOthers(all bool) error {
	dir, base := filepath.Split(w.path)
	entries, err := os.ReadDir(filepath.Clean(dir + "."))
	for _, entry := range entries {
		id, name, ours := parse(entry.Name(), base)
		if !ours || id == w.id {
			continue
		}
		other := w.path + sideSuffix + "." + id + name
		if !all && inUse(other) {
			continue
		}
		if err := os.RemoveAll(other); err != nil && all {
			return retryIfGone(err)
		}
	}
	return err
}

// parse splits the name of a prepared file. No other program's file may look like one.
func parse(entry, base string) (id, name string, ours bool) {
	rest, found := strings.CutPrefix(entry, base+sideSuffix+".")
	dot := strings.LastIndexByte(rest, '.')
	if !found || dot != idLength {
		return "", "", false
	}
	id, name = rest[:dot], rest[dot:]
	return id, name, name == newSide || name == newData || name == gone
}

// inUse reports whether a process has locked the file or directory with that name.
func inUse(name string) bool {
	f, err := os.Open(name)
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
	like, err := os.Stat(filepath.Dir(w.path))
	if err != nil {
		return err
	}
	taking := w.path + takingSuffix
	if err := os.Mkdir(taking, 0o700); err == nil {
		if dir, err := os.Open(taking); err == nil { // others must be able to read the directory
			_ = keepOwner(dir, like) // only root is allowed to
			_ = dir.Chmod(like.Mode())
			dir.Close()
		}
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}
	return retryIfGone(os.Rename(w.at(newSide), w.taking()))
}

// taking returns the path of the side file of an operation that is taking over.
func (w workspace) taking() string { return filepath.Join(w.path+takingSuffix, w.id) }

// stopOthers stops operations that are about to take over.
func (w workspace) stopOthers() error {
	entries, err := os.ReadDir(w.path + takingSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, entry := range entries {
		if entry.Name() == w.id {
			continue
		}
		if err := os.Remove(filepath.Join(w.path+takingSuffix, entry.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	os.Remove(w.path + takingSuffix) // fails unless it is empty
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
