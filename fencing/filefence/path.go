package filefence

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// These suffixes are added to the file's name.
const (
	sideSuffix   = ".fence"
	takingSuffix = ".fence.taking" // a directory that exists while somebody is taking over the lock
)

// maxLinks is how many symbolic links Linux follows before it gives up.
const maxLinks = 40

func checkPath(path string) error {
	base := filepath.Base(path)
	switch {
	case path == "", base == ".", base == "..", strings.HasSuffix(path, string(filepath.Separator)):
		return fmt.Errorf("path %q: want the name of a file", path)
	case strings.HasSuffix(base, sideSuffix), strings.HasSuffix(base, takingSuffix):
		return fmt.Errorf("path %q: names like this are the fence's own", path)
	}
	return nil
}

// resolve follows links, even to a file that does not exist yet, because all names of a
// file must lead to the same fence.
func resolve(path string) (string, error) {
	for range maxLinks {
		real, err := filepath.EvalSymlinks(path)
		if err == nil {
			return real, checkPath(real)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
		dir, base := filepath.Split(path)
		if dir, err = filepath.EvalSymlinks(dir + "."); err != nil {
			return "", err
		}
		path = filepath.Join(dir, base)
		to, err := os.Readlink(path)
		if err != nil { // neither a link nor a file
			return path, checkPath(path)
		}
		if !filepath.IsAbs(to) {
			to = dir + string(filepath.Separator) + to
		}
		path = to
	}
	return "", fmt.Errorf("%s: more than %d symbolic links", path, maxLinks)
}
