package input

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

const (
	// Stdin is the value or file name that stands for standard input.
	Stdin = "-"

	// StdinDevice is the path of standard input, for code that takes only a path.
	StdinDevice = "/dev/stdin"
)

// needsShell matches a path that begins with a variable, or with another user's home directory.
var needsShell = regexp.MustCompile(`^(\$[{A-Za-z_]|%\w+%|~[^/\\]+/)`)

// Path returns the path that text names. A leading ~ is the home directory: no shell expands it in a file, in a service's
// variables or after "--flag=". Path refuses what else only a shell or a command could interpret, instead of letting the caller
// create a file of that name. A caller that can read [Stdin] checks for it first.
func Path(text string) (string, error) {
	switch {
	case text == Stdin:
		return "", errors.New(`want a path, because "-" cannot stand for standard input or output here; write ./- for a file of that name`)
	case strings.HasSuffix(text, "\r"):
		return "", errors.New("the path ends with a carriage return; save the script or file that sets it with Unix line endings")
	case needsShell.MatchString(text):
		return "", errors.New("neither variables nor ~USER are expanded; write the full path, or begin it with ~/ or ./")
	}

	rest, ok := strings.CutPrefix(text, "~")
	if !ok || (rest != "" && !os.IsPathSeparator(rest[0])) {
		return text, nil
	}

	// A member whose data is in a directory named ~ must not start with an empty one elsewhere.
	if _, err := os.Lstat(text); err == nil {
		return "", fmt.Errorf("~ means the home directory, but the working directory has a %s too; "+
			"write ./%[1]s to use that, or the full path of the other", text)
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", fmt.Errorf("find the home directory: %w; write the full path", err)
	}
	return filepath.Join(home, rest), nil
}

// PathOrStdin is like [Path], but returns [StdinDevice] for [Stdin].
func PathOrStdin(text string) (string, error) {
	if text == Stdin {
		return StdinDevice, nil
	}
	return Path(text)
}
