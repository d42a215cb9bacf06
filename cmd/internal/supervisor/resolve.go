//go:build linux || darwin

package supervisor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// defaultPath is the path that execvp uses if PATH is not set.
const defaultPath = "/bin:/usr/bin"

// Resolve locates a command's executable as execvp does: a name with a slash is a file,
// and any other name is searched for in the directories of path, which has the format of
// PATH. It distinguishes ErrNotFound from ErrNotExecutable. It is called first, so that
// no lock is taken for a command that cannot run.
func Resolve(args []string, path string) (Command, error) {
	name := args[0]
	if strings.ContainsRune(name, '/') {
		err := executable(name)
		return Command{Path: name, Args: args, LacksInterpreter: err == nil && lacksInterpreter(name)}, err
	}

	if path == "" {
		path = defaultPath
	}
	err := fmt.Errorf("%w: %q is not in PATH", ErrNotFound, name)
	for _, folder := range filepath.SplitList(path) {
		file := filepath.Join(folder, name)
		fault := executable(file)
		if fault == nil && name != "" {
			return Command{Path: file, Args: args, LacksInterpreter: lacksInterpreter(file)}, nil
		}
		if name != "" && !errors.Is(fault, ErrNotFound) {
			err = fault
		}
	}
	return Command{}, err
}

// lacksInterpreter reports whether a file is a script whose first line names something that cannot be run.
// As for the kernel, a carriage return is part of that name.
func lacksInterpreter(file string) bool {
	line, _, _ := strings.Cut(beginningOf(file), "\n")
	rest, isScript := strings.CutPrefix(line, "#!")
	words := strings.FieldsFunc(rest, func(r rune) bool { return r == ' ' || r == '\t' })
	return isScript && len(words) > 0 && executable(words[0]) != nil
}

// executable returns why a file cannot be run, or nil.
func executable(file string) error {
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		return fmt.Errorf("%w: there is no file %q", ErrNotFound, file)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrNotExecutable, err)
	case info.IsDir():
		return fmt.Errorf("%w: %q is a directory", ErrNotExecutable, file)
	case unix.Access(file, unix.X_OK) != nil:
		return fmt.Errorf("%w: no permission for %q; try chmod +x", ErrNotExecutable, file)
	}
	return nil
}
