//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package filefence

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"
)

func supported() error { return nil }

// tryFlock locks f unless another open file holds the lock. The lock ends when f is
// closed or the process ends.
func tryFlock(f *os.File) (bool, error) {
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		switch {
		case err == nil:
			return true, nil
		case errors.Is(err, syscall.EWOULDBLOCK):
			return false, nil
		case !errors.Is(err, syscall.EINTR):
			return false, &fs.PathError{Op: "flock", Path: f.Name(), Err: err}
		}
	}
}

// nonblocking keeps an open from waiting for the other end of a pipe.
const nonblocking = syscall.O_NONBLOCK

func owner(info fs.FileInfo) (user, group int) {
	stat := info.Sys().(*syscall.Stat_t)
	return int(stat.Uid), int(stat.Gid)
}

func links(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Nlink) }

// touch sets f's times with microsecond precision. The clock that the kernel uses for files may tick only every few milliseconds.
func touch(f *os.File) error {
	now := syscall.NsecToTimeval(time.Now().UnixNano())
	return os.NewSyscallError("futimes", syscall.Futimes(int(f.Fd()), []syscall.Timeval{now, now}))
}
