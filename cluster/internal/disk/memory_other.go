//go:build !linux

package disk

import (
	"errors"
	"os"
)

// CreateInMemory fails, because only Linux has such files.
func CreateInMemory() (*os.File, error) { return nil, errors.ErrUnsupported }
