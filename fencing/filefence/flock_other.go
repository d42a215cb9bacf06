//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package filefence

import (
	"errors"
	"io/fs"
	"os"
)

func supported() error { return errors.ErrUnsupported }

func tryFlock(*os.File) (bool, error) { return false, errors.ErrUnsupported }

const nonblocking = 0

func owner(fs.FileInfo) (user, group int) { return -1, -1 }

func links(fs.FileInfo) int { return 1 }

func touch(*os.File) error { return errors.ErrUnsupported }
