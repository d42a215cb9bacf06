//go:build system

package filefence_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// Two users share a file through its ACL. A third is in their group, which is denied.
func TestUsersOfAnACLAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "has files of several owners")
	const first, second, denied = staff + 1, staff + 2, staff + 3

	for name, group := range map[string]int{"the group is kept": staff, "the group changes": first} {
		t.Run(name, func(t *testing.T) {
			dir := require.Must(os.MkdirTemp("/tmp", "filefence"))(t)
			defer os.RemoveAll(dir)
			path := filepath.Join(dir, "report")
			require.NoError(t, errors.Join(os.Chown(dir, first, staff), os.WriteFile(path, nil, 0o600), os.Chown(path, first, group)))
			setACL(t, dir, accessACL, fmt.Sprintf("u::7 u:%d:7 g::5 m::7 o::0", second))
			setACL(t, path, accessACL, fmt.Sprintf("u::6 u:%d:6 g::0 m::6 o::0", second))

			f := newFile(t, filefence.Config{Path: path})
			for i, user := range []int{second, first, second, first} {
				require.NoError(t, asUser(user, func() error { return f.Append(t.Context(), seq(fencing.Token(i+1)), []byte("x")) }))

				for _, name := range []string{path, path + ".fence"} {
					err := asUser(denied, func() error {
						_, err := os.ReadFile(name)
						return err
					})
					if !errors.Is(err, fs.ErrPermission) {
						t.Errorf("after turn %d, the denied user reads %s: got %v, want fs.ErrPermission", i+1, name, err)
					}
				}
			}

			// A user who may only read the file cannot take it over, although the mask allows writing.
			require.NoError(t, os.Chown(path, first, group))
			setACL(t, path, accessACL, fmt.Sprintf("u::6 u:%d:4 g::0 m::6 o::0", second))
			if err := asUser(second, func() error { return f.Write(t.Context(), seq(5), nil) }); !errors.Is(err, fs.ErrPermission) {
				t.Errorf("a reader writes: got %v, want fs.ErrPermission", err)
			}
			wantText(t, path, "xxxx")
		})
	}
}
