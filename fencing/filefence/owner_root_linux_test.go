//go:build system

package filefence_test

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const nobody = 65534

// Root replaces another user's file, and it stays theirs.
func TestOwnerIsKeptAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "has files of several owners")
	path := filepath.Join(t.TempDir(), "report")
	f := newFile(t, filefence.Config{Path: path})
	mustWrite(t, f, 1, "x")
	for _, name := range []string{path, path + ".fence"} {
		if err := os.Chown(name, nobody, nobody); err != nil {
			t.Fatal(err)
		}
	}

	mustWrite(t, f, 2, "y")
	for _, name := range []string{path, path + ".fence"} {
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		if stat := info.Sys().(*syscall.Stat_t); stat.Uid != nobody || stat.Gid != nobody {
			t.Errorf("%s belongs to %d:%d, want %d:%d", name, stat.Uid, stat.Gid, nobody, nobody)
		}
	}
}

// A user who may write to the directory, but could only replace the file by taking it from
// its owner, changes nothing.
func TestOwnerThatCannotBeKeptAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "has files of several owners")
	dir, err := os.MkdirTemp("/tmp", "filefence")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)

	path := filepath.Join(dir, "report")
	f := newFile(t, filefence.Config{Path: path, Mode: 0o666})
	mustWrite(t, f, 1, "root's")
	for name, mode := range map[string]fs.FileMode{dir: 0o777, path: 0o644, path + ".fence": 0o666} {
		if err := os.Chmod(name, mode); err != nil {
			t.Fatal(err)
		}
	}

	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with this goroutine
		if err := syscall.Setfsuid(nobody); err != nil {
			done <- err
			return
		}
		done <- f.Write(t.Context(), seq(1), []byte("nobody's"))
	}()
	if err := <-done; !errors.Is(err, fs.ErrPermission) {
		t.Errorf("got %v, want fs.ErrPermission", err)
	}
	wantText(t, path, "root's")
	wantOnly(t, dir, "report", "report.fence")
}

const staff = 61000

// asUser runs fn as a user who has staff as a supplementary group, but not as the primary one.
func asUser(user int, fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with this goroutine
		groups := []uint32{staff}
		// syscall.Setgroups would change all threads.
		if _, _, errno := syscall.RawSyscall(syscall.SYS_SETGROUPS, 1, uintptr(unsafe.Pointer(&groups[0])), 0); errno != 0 {
			done <- errno
			return
		}
		done <- cmp.Or(syscall.Setfsgid(user), syscall.Setfsuid(user), fn())
	}()
	return <-done
}

// Users of one group take turns, and take over from each other at every step, whatever their umask.
func TestUsersOfAGroupAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "has files of several owners")
	defer syscall.Umask(syscall.Umask(0o077))
	dir, err := os.MkdirTemp("/tmp", "filefence")
	require.NoError(t, err)
	defer os.RemoveAll(dir)
	require.NoError(t, errors.Join(os.Chown(dir, 0, staff), os.Chmod(dir, 0o770)))

	cfg := filefence.Config{Path: filepath.Join(dir, "report"), Mode: 0o660}
	first, second := newFile(t, cfg), newFile(t, cfg)
	second.SetTakeoverDelay(0)

	token := fencing.Token(0)
	for name, operate := range operations {
		for at, stopped := 1, true; stopped; at++ {
			token += 2
			stopped = false
			steps := 0
			first.OnStep(func(step string) {
				steps++
				if steps != at {
					return
				}

				stopped = true
				if err := asUser(staff+2, func() error { return operations["append"](second, token+1) }); err != nil {
					t.Errorf("while the first user's %s is stopped before %q: %v", name, step, err)
				}
			})

			err := asUser(staff+1, func() error { return operate(first, token) })
			if err != nil && !errors.Is(err, fencing.ErrStale) && !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the first user's %s: %v", name, err)
			}
		}
	}

	// The first user was stopped when it had just created the directory for a takeover.
	require.NoError(t, asUser(staff+1, func() error { return os.Mkdir(cfg.Path+".fence.taking", 0o700) }))
	require.NoError(t, asUser(staff+2, func() error { return operations["write"](second, token+2) }))
	wantOnly(t, dir, "report", "report.fence")
}

// Every user who could replace the side file may also use it, no matter who created it.
func TestWhoMayUseTheSideFileAsRoot(t *testing.T) {
	skip.UnlessRoot(t, "has files of several owners")
	defer syscall.Umask(syscall.Umask(0o077))
	const first, second = staff + 1, staff + 2

	directory := func(t *testing.T, user int, mode fs.FileMode) (path string) {
		dir, err := os.MkdirTemp("/tmp", "filefence")
		require.NoError(t, err)
		t.Cleanup(func() { os.RemoveAll(dir) })
		require.NoError(t, errors.Join(os.Chown(dir, user, staff), os.Chmod(dir, mode)))
		return filepath.Join(dir, "report")
	}
	do := func(t *testing.T, user int, operation, path string, mode fs.FileMode, token fencing.Token) error {
		f := newFile(t, filefence.Config{Path: path, Mode: mode})
		return asUser(user, func() error { return operations[operation](f, token) })
	}

	for name, c := range map[string]struct {
		owner, reader int
		mode          fs.FileMode
	}{
		"a reader comes first in a group's directory":   {0, first, 0o770},
		"a reader comes first in everybody's directory": {0, first, 0o777},
		"root comes first in a user's directory":        {second, 0, 0o700},
	} {
		t.Run(name, func(t *testing.T) {
			path := directory(t, c.owner, c.mode)
			if err := do(t, c.reader, "read", path, 0, 1); !errors.Is(err, fs.ErrNotExist) {
				t.Fatalf("got %v, want fs.ErrNotExist", err)
			}
			require.NoError(t, do(t, second, "write", path, 0o660, 2))
			require.NoError(t, do(t, c.reader, "read", path, 0, 3))
		})
	}

	t.Run("the file is shared later", func(t *testing.T) {
		path := directory(t, 0, 0o770)
		require.NoError(t, do(t, first, "write", path, 0, 1))
		if err := do(t, second, "read", path, 0, 2); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("while it is private: got %v, want fs.ErrPermission", err)
		}
		require.NoError(t, errors.Join(os.Chown(path, -1, staff), os.Chmod(path, 0o660)))
		require.NoError(t, do(t, second, "append", path, 0, 3))
	})

	t.Run("the directory is shared later", func(t *testing.T) {
		path := directory(t, first, 0o750)
		require.NoError(t, do(t, first, "write", path, 0, 1))
		require.NoError(t, errors.Join(os.Chown(path, -1, staff), os.Chmod(path, 0o660), os.Chmod(filepath.Dir(path), 0o770)))
		if err := do(t, second, "append", path, 0, 2); !errors.Is(err, fs.ErrPermission) || !strings.Contains(err.Error(), "let a group") {
			t.Errorf("before the owner's next operation: got %v, want fs.ErrPermission, and what to do", err)
		}
		require.NoError(t, do(t, first, "read", path, 0, 3))
		require.NoError(t, do(t, second, "append", path, 0, 4))
	})
}
