package filefence

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
)

// permissions is a file's POSIX ACL. A file without one has only the three entries of its mode.
//
// An ACL also has a mask, which limits every entry except the owner's and that of others. The file's
// mode then shows the mask in place of the group's rights, so the mode alone must never be copied.
type permissions map[subject]rights

// subject says whom an entry applies to. Only namedUser and namedGroup have an id.
type subject struct {
	tag uint16
	id  uint32
}

// These are the tags of Linux, which wants the entries in this order.
const (
	fileOwner uint16 = 1 << iota
	namedUser
	fileGroup
	namedGroup
	mask
	others
)

// rights is one octal digit of a mode.
type rights uint16

const (
	mayWrite     rights = 0o2
	mayReadWrite rights = 0o6
	mayDoAll     rights = 0o7
)

// aclVersion begins an ACL in the format of Linux. Each entry follows as an aclEntry, in little-endian order.
const aclVersion = 2

type aclEntry struct {
	Tag    uint16
	Rights rights
	ID     uint32
}

// permissionsOf returns the permissions of f.
func permissionsOf(f *os.File) (permissions, error) {
	acl, err := getACL(f)
	if err != nil {
		return nil, fmt.Errorf("read the ACL of %s: %w", f.Name(), err)
	}
	if len(acl) > 0 {
		return decodeACL(acl)
	}

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	mode := rights(info.Mode().Perm())
	return permissions{{tag: fileOwner}: mode >> 6, {tag: fileGroup}: mode >> 3 & mayDoAll, {tag: others}: mode & mayDoAll}, nil
}

// apply gives f these permissions and no others, even if it has inherited an ACL from its directory.
func (p permissions) apply(f *os.File) error {
	has, err := permissionsOf(f)
	if err != nil {
		return err
	}

	// An ACL that differs only in the mode is not set again. In a user namespace, it may name users that cannot be named there.
	if p.isACL() != has.isACL() || (p.isACL() && !maps.Equal(p.masked(), has.masked())) {
		if err := setACL(f, p.encode()); err != nil {
			return fmt.Errorf("set the ACL of %s: %w", f.Name(), err)
		}
	}
	return f.Chmod(p.mode())
}

// applyFrom is like apply, for permissions that come from the file that model describes.
func (p permissions) applyFrom(model fs.FileInfo, f *os.File) error {
	if p.isACL() {
		info, err := f.Stat()
		if err != nil {
			return err
		}
		p.transfer(model, info)
	}
	return p.apply(f)
}

// isACL reports whether p says more than a mode can.
func (p permissions) isACL() bool {
	_, found := p[subject{tag: mask}]
	return found
}

func (p permissions) mode() fs.FileMode {
	group := subject{tag: fileGroup}
	if p.isACL() {
		group = subject{tag: mask}
	}
	return fs.FileMode(p[subject{tag: fileOwner}]<<6 | p[group]<<3 | p[subject{tag: others}])
}

// masked returns the entries that a mask limits.
func (p permissions) masked() permissions {
	limited := maps.Clone(p)
	maps.DeleteFunc(limited, func(e subject, _ rights) bool { return !e.isMasked() })
	return limited
}

func (e subject) isMasked() bool {
	return e.tag == namedUser || e.tag == fileGroup || e.tag == namedGroup
}

// effective returns the rights that the mask leaves to e.
func (p permissions) effective(e subject) rights {
	if p.isACL() && e.isMasked() {
		return p[e] & p[subject{tag: mask}]
	}
	return p[e]
}

// grant adds to the effective rights of e, and of no other entry.
func (p permissions) grant(e subject, more rights) {
	if p.effective(e)&more == more {
		return
	}

	if e.tag == namedUser || e.tag == namedGroup || (e.tag == fileGroup && p.isACL()) {
		limit := more
		for other := range p.masked() {
			p[other] = p.effective(other)
			limit |= p[other]
		}
		p[subject{tag: mask}] = limit
	}
	p[e] |= more
}

// transfer adapts the ACL of the file from to the file to, which may have another owner or group. The former
// ones keep their rights under their names, and the members of the new group gain none.
func (p permissions) transfer(from, to fs.FileInfo) {
	oldUser, oldGroup := owner(from)
	newUser, newGroup := owner(to)
	if newUser != oldUser {
		p[subject{namedUser, uint32(oldUser)}] = p[subject{tag: fileOwner}]
	}
	if newGroup == oldGroup {
		return
	}

	p[subject{namedGroup, uint32(oldGroup)}] |= p[subject{tag: fileGroup}]
	least := p[subject{tag: others}]
	for e, has := range p {
		if e.tag == namedGroup {
			least &= has
		}
	}
	p[subject{tag: fileGroup}] = least
}

// encode returns p in the format of Linux, which takes the three entries of a mode to mean that there is no ACL.
func (p permissions) encode() []byte {
	var entries []aclEntry
	for e, has := range p {
		if e.tag != namedUser && e.tag != namedGroup {
			e.id = math.MaxUint32
		}
		entries = append(entries, aclEntry{Tag: e.tag, Rights: has, ID: e.id})
	}
	slices.SortFunc(entries, func(a, b aclEntry) int { return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.ID, b.ID)) })

	acl := binary.LittleEndian.AppendUint32(nil, aclVersion)
	acl, _ = binary.Append(acl, binary.LittleEndian, entries) // cannot fail: the size is fixed
	return acl
}

func decodeACL(acl []byte) (permissions, error) {
	if len(acl) < 4 || binary.LittleEndian.Uint32(acl) != aclVersion {
		return nil, fmt.Errorf("an ACL has an unknown format: %x", acl)
	}
	entries := make([]aclEntry, len(acl[4:])/binary.Size(aclEntry{}))
	if _, err := binary.Decode(acl[4:], binary.LittleEndian, entries); err != nil {
		return nil, err
	}

	p := permissions{}
	for _, e := range entries {
		if e.Tag != namedUser && e.Tag != namedGroup {
			e.ID = 0
		}
		p[subject{e.Tag, e.ID}] = e.Rights
	}
	return p, nil
}
