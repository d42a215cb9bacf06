package app

import (
	"fmt"
	"io"

	"github.com/fencelock/fencelock/internal/input"
)

// TakeStdin returns standard input for the given purpose. A second call returns a usage error, because its caller would find
// the input empty, and might store that.
func (a *App) TakeStdin(purpose string) (io.Reader, error) {
	if a.stdinFor != "" {
		return nil, &UsageError{Err: fmt.Errorf("standard input can be read only once, but both %s and %s ask for it", a.stdinFor, purpose)}
	}
	a.stdinFor = purpose
	return a.Stdin, nil
}

// FileArg interprets an argument that names a file to read. For a dash, it returns the dash and standard input. Otherwise it
// returns the file's path and nil. Its errors are usage errors.
func (a *App) FileArg(arg string) (path string, stdin io.Reader, err error) {
	if arg == input.Stdin {
		stdin, err = a.TakeStdin("FILE")
		return arg, stdin, err
	}

	path, err = input.Path(arg)
	if err != nil {
		return "", nil, &UsageError{Err: fmt.Errorf("%q: %w", Shorten(arg), err)}
	}
	return path, nil, nil
}
