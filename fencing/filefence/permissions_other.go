//go:build !linux

package filefence

import (
	"errors"
	"os"
)

func getACL(*os.File) ([]byte, error) { return nil, nil }

func setACL(*os.File, []byte) error { return errors.ErrUnsupported }
