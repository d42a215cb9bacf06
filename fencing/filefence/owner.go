package filefence

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// imitate gives f the owner, group and permissions of old, and the owner of f the rights always. Only root can change
// a file's owner. For other users, it is enough that the old owner keeps access through the group or world
// permissions, or that an ACL lets them write to old.
func (d directory) imitate(f, old *os.File, always rights) error {
	model, err := old.Stat()
	if err != nil {
		return err
	}
	perm, err := permissionsOf(old)
	if err != nil {
		return err
	}
	perm.grant(subject{tag: fileOwner}, always)
	info, err := f.Stat()
	if err != nil {
		return err
	}

	hasUser, hasGroup := owner(info)
	user, group := owner(model)
	if hasUser != user || hasGroup != group {
		err = f.Chown(user, group)
	}
	if errors.Is(err, fs.ErrPermission) {
		keepsGroup := hasGroup == group || f.Chown(-1, group) == nil
		shared := perm.mode()&0o666 == 0o666 || (keepsGroup && perm.mode()&0o660 == 0o660)
		if perm.isACL() {
			err = d.checkWritable(filepath.Base(old.Name()))
		} else if shared {
			err = nil
		}
	}
	if err != nil {
		return fmt.Errorf("keep the owner (to share the file, let a group of all its users read and write it and its side file): %w", err)
	}

	return perm.applyFrom(model, f)
}

// checkWritable returns an error unless the process may write to the file.
func (d directory) checkWritable(name string) error {
	f, err := d.open(name, os.O_WRONLY)
	if err != nil {
		return retryIfGone(err)
	}
	return f.Close()
}

// share sets the mode of f, a new file in d, to perm, ignoring the umask.
func (d directory) share(f *os.File, perm fs.FileMode) error {
	parent, err := d.Stat(".")
	if err != nil {
		return err
	}
	inheritGroup(f, perm, parent)
	return f.Chmod(perm)
}

// inheritGroup gives f the group of its directory if both are group-writable, as if the directory had the setgid bit.
func inheritGroup(f *os.File, perm fs.FileMode, parent fs.FileInfo) {
	if perm&parent.Mode()&0o020 != 0 {
		_, group := owner(parent)
		_ = f.Chown(-1, group) // only members of the group may do this
	}
}

// describe returns what is known about d itself.
func (d directory) describe() (fs.FileInfo, permissions, error) {
	self, err := d.Open(".")
	if err != nil {
		return nil, nil, err
	}
	defer self.Close()

	info, err := self.Stat()
	if err != nil {
		return nil, nil, err
	}
	perm, err := permissionsOf(self)
	return info, perm, err
}

// admitWriters gives read and write access to f to all users who can write to d, since they could replace f anyway.
func (d directory) admitWriters(f *os.File) error {
	parent, dirPerm, err := d.describe()
	if err != nil || parent.Mode()&fs.ModeSticky != 0 {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	perm, err := permissionsOf(f)
	if err != nil {
		return err
	}

	dirUser, dirGroup := owner(parent)
	if user, _ := owner(info); user == 0 && perm.mode() == 0o600 {
		_ = f.Chown(dirUser, dirGroup) // root can use the file without owning it
	}

	switch group := (subject{tag: fileGroup}); {
	case dirPerm.effective(subject{tag: others})&mayWrite != 0:
		perm.grant(group, mayReadWrite)
		perm.grant(subject{tag: others}, mayReadWrite)
	case dirPerm.effective(group)&mayWrite != 0 && perm.effective(group)&mayWrite == 0: // a group that already shares f keeps it
		if f.Chown(-1, dirGroup) == nil { // only members of the group may do this
			perm.grant(group, mayReadWrite)
		}
	}

	if dirPerm.isACL() {
		perm.grant(subject{namedUser, uint32(dirUser)}, mayReadWrite)
		for e := range dirPerm.masked() {
			if dirPerm.effective(e)&mayWrite == 0 {
				continue
			}
			if e.tag == fileGroup {
				e = subject{namedGroup, uint32(dirGroup)}
			}
			perm.grant(e, mayReadWrite)
		}
	}
	return unlessUnmapped(perm.apply(f))
}

// unlessUnmapped drops the error for an ACL that names a user from outside the process's user namespace.
// A file of the fence that cannot get such an ACL still works for its owner.
func unlessUnmapped(err error) error {
	if errors.Is(err, syscall.EINVAL) {
		return nil
	}
	return err
}

// mkdir creates and opens a subdirectory that is writable by everyone who can write to d.
func (d directory) mkdir(name string) (*os.File, error) {
	parent, perm, err := d.describe()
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
	if slices.ContainsFunc(names, func(name string) bool { return !isID(name) }) {
		return nil, errRetry
	}

	f, err := sub.Open(".")
	if err != nil {
		return nil, retryIfGone(err)
	}
	_ = f.Chown(owner(parent)) // only root may do this
	inheritGroup(f, perm.mode(), parent)
	perm.grant(subject{tag: fileOwner}, mayDoAll)
	if err := unlessUnmapped(perm.applyFrom(parent, f)); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}
