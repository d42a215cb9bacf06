package filefence_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"
)

// aclBytes encodes an ACL such as "u::6 u:1001:4 g::0 m::4 o::0", whose entries must be in that order.
func aclBytes(text string) []byte {
	if text == "" {
		return nil
	}

	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for entry := range strings.FieldsSeq(text) {
		parts := strings.Split(entry, ":")
		tag := map[string]uint16{"u": 1, "g": 4, "m": 16, "o": 32}[parts[0]]
		id, err := strconv.ParseUint(parts[1], 10, 32)
		if err == nil {
			tag *= 2
		} else {
			id = math.MaxUint32
		}
		acl = binary.LittleEndian.AppendUint16(acl, tag)
		acl = binary.LittleEndian.AppendUint16(acl, uint16(parts[2][0]-'0'))
		acl = binary.LittleEndian.AppendUint32(acl, uint32(id))
	}
	return acl
}

func setACL(t *testing.T, path, attribute, text string) {
	t.Helper()
	err := syscall.Setxattr(path, attribute, aclBytes(text), 0)
	if errors.Is(err, errors.ErrUnsupported) {
		skip.Test(t, "the file system has no ACLs")
	}
	require.NoError(t, err)
}

func wantACL(t *testing.T, path, text string) {
	t.Helper()
	acl := make([]byte, 4096)
	n, err := syscall.Getxattr(path, accessACL, acl)
	if !errors.Is(err, syscall.ENODATA) {
		require.NoError(t, err)
	}
	if got, want := acl[:max(n, 0)], aclBytes(text); string(got) != string(want) {
		t.Errorf("%s: got the ACL %x, want %x (%s)", filepath.Base(path), got, want, text)
	}
}

func TestReplacementHasTheACLOfTheFile(t *testing.T) {
	var many strings.Builder
	for id := range 100 {
		fmt.Fprintf(&many, "u:%d:4 ", 2000+id)
	}

	for name, acl := range map[string]string{
		"the group is denied": "u::6 u:1001:6 g::0 m::6 o::0",
		"one group is denied": "u::6 g::4 g:1002:0 m::4 o::4",
		"the mask limits":     "u::6 u:1001:7 g::6 m::4 o::0",
		"many entries":        "u::6 " + many.String() + "g::0 m::4 o::0",
		"none":                "",
	} {
		for _, inherited := range []string{"", "u::7 u:1003:7 g::7 m::7 o::0"} {
			t.Run(fmt.Sprintf("%s, default %q", name, inherited), func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "report")
				require.NoError(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Chmod(path, 0o640)))
				setACL(t, path, accessACL, acl)
				setACL(t, filepath.Dir(path), defaultACL, inherited)
				require.NoError(t, os.Chmod(filepath.Dir(path), 0o755))
				mode := require.Must(os.Stat(path))(t).Mode()

				f := newFile(t, filefence.Config{Path: path})
				mustWrite(t, f, 1, "x")
				require.NoError(t, f.Append(t.Context(), seq(2), []byte("y")))
				for _, name := range []string{path, path + ".fence"} {
					wantACL(t, name, acl)
					if got := require.Must(os.Stat(name))(t).Mode(); got != mode {
						t.Errorf("%s: got the mode %v, want %v", name, got, mode)
					}
				}
			})
		}
	}
}

func TestNewFileInheritsTheDefaultACL(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	setACL(t, filepath.Dir(path), defaultACL, "u::7 u:1003:7 g::0 m::7 o::0")
	f := newFile(t, filefence.Config{Path: path, Mode: 0o640})
	for range 2 {
		mustWrite(t, f, 1, "x")
		wantACL(t, path, "u::6 u:1003:7 g::0 m::4 o::0")
	}
}

// The directory's mode says that its group may write, but that is the ACL's mask.
func TestFenceIsClosedToAGroupThatMayOnlyRead(t *testing.T) {
	const acl = "u::7 u:61001:7 g::5 m::7 o::0"
	path := filepath.Join(t.TempDir(), "report")
	setACL(t, filepath.Dir(path), accessACL, acl)
	f := newFile(t, filefence.Config{Path: path})
	mustWrite(t, f, 1, "x")

	users := fmt.Sprintf("u:%d:6 u:61001:6", os.Geteuid())
	if os.Geteuid() > 61001 {
		users = fmt.Sprintf("u:61001:6 u:%d:6", os.Geteuid())
	}
	wantACL(t, path+".fence", "u::6 "+users+" g::0 m::6 o::0")

	var made []string
	f.OnStep(func(step string) {
		if step == "remove the file" {
			made = require.Must(filepath.Glob(path + ".fence.*.gone"))(t)
			for _, dir := range made {
				wantACL(t, dir, acl)
			}
		}
	})
	require.NoError(t, f.Delete(t.Context(), seq(1)))
	if len(made) != 1 {
		t.Errorf("the deletion made the directories %q, want one", made)
	}
}

// The fence needs a wider mask than the file, to admit the directory's writers.
func TestWiderMaskGivesOthersNoRights(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	self := os.Geteuid()
	writer, reader := self+1, self+2
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	setACL(t, path, accessACL, fmt.Sprintf("u::6 u:%d:6 g::6 m::4 o::0", reader))
	setACL(t, filepath.Dir(path), accessACL, fmt.Sprintf("u::7 u:%d:7 g::5 m::7 o::0", writer))

	mustWrite(t, newFile(t, filefence.Config{Path: path}), 1, "x")
	wantACL(t, path+".fence", fmt.Sprintf("u::6 u:%d:6 u:%d:6 u:%d:4 g::4 m::6 o::0", self, writer, reader))
}

func TestFileThatCannotBeReadIsReplaced(t *testing.T) {
	f := newFile(t, filefence.Config{Path: filepath.Join(t.TempDir(), "report"), Mode: 0o200})
	mustWrite(t, f, 1, "x")
	mustWrite(t, f, 2, "y")
}
