package filefence

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// imitate gives f the owner and group of old, and the mode perm. Only root can change a file's owner.
// For other users, it is enough that the old owner keeps access through the group or world permissions.
func imitate(f *os.File, old fs.FileInfo, perm fs.FileMode) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}

	hasUser, hasGroup := owner(info)
	user, group := owner(old)
	if hasUser != user || hasGroup != group {
		err = f.Chown(user, group)
	}
	if errors.Is(err, fs.ErrPermission) {
		keepsGroup := hasGroup == group || f.Chown(-1, group) == nil
		if perm&0o666 == 0o666 || (keepsGroup && perm&0o660 == 0o660) {
			err = nil
		}
	}
	if err != nil {
		return fmt.Errorf("keep the owner (to share the file, let a group of all its users read and write it and its side file): %w", err)
	}

	return f.Chmod(perm)
}

// share sets the mode of f, a new entry in d, to perm, ignoring the umask. If both f and d are
// group-writable, f also gets d's group, as if d had the setgid bit.
func (d directory) share(f *os.File, perm fs.FileMode) error {
	parent, err := d.Stat(".")
	if err != nil {
		return err
	}
	if perm&parent.Mode()&0o020 != 0 {
		_, group := owner(parent)
		_ = f.Chown(-1, group) // only members of the group may do this
	}
	return f.Chmod(perm)
}

// admitWriters gives read and write access to f to all users who can write to d, since they could replace f anyway.
func (d directory) admitWriters(f *os.File) error {
	parent, err := d.Stat(".")
	if err != nil || parent.Mode()&fs.ModeSticky != 0 {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}

	dirUser, dirGroup := owner(parent)
	perm := info.Mode().Perm()
	if user, _ := owner(info); user == 0 && perm == 0o600 {
		_ = f.Chown(dirUser, dirGroup) // root can use the file without owning it
	}

	switch {
	case parent.Mode()&0o002 != 0:
		perm |= 0o666
	case parent.Mode()&0o020 != 0 && perm&0o020 == 0: // a group that already shares f keeps it
		if f.Chown(-1, dirGroup) == nil { // only members of the group may do this
			perm |= 0o660
		}
	}
	return f.Chmod(perm)
}

// mkdir creates and opens a subdirectory that is writable by everyone who can write to d.
func (d directory) mkdir(name string) (*os.File, error) {
	parent, err := d.Stat(".")
	if err != nil {
		return nil, err
	}

	if err := d.Mkdir(name, 0o700); err != nil {
		return nil, err
	}
	sub, err := d.enter(name)
	if err != nil {
		return nil, retryIfGone(err)
	}
	defer sub.Close()

	// Another user may have swapped in a different directory, whose permissions must not be widened.
	names, err := sub.names()
	if err != nil {
		return nil, retryIfGone(err)
	}
	if slices.ContainsFunc(names, func(entry string) bool { return !isID(entry) }) {
		return nil, errRetry
	}

	f, err := sub.Open(".")
	if err != nil {
		return nil, retryIfGone(err)
	}
	_ = f.Chown(owner(parent)) // only root may do this
	if err := d.share(f, parent.Mode().Perm()|0o700); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}
