// Package tools builds programs that tests run alongside fencelock, such as etcd's server.
// Each is pinned in a temporary module, so its dependencies do not become fencelock's.
package tools

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Program is a version of a Go program.
type Program struct {
	Package string // its import path
	Module  string // with the version, as in "example.com/m@v1.2.3"
}

// Build returns the program's path in the user's cache. The first build may take minutes.
func (p Program) Build() (path string, err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	_, version, _ := strings.Cut(p.Module, "@")
	path = filepath.Join(cache, "fencelock", strings.ReplaceAll(p.Package, "/", "_")+"@"+version)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}

	folder, err := os.MkdirTemp("", "fencelock-tool-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(folder)
	mod := "module tool\ngo 1.27.0\nrequire " + strings.Replace(p.Module, "@", " ", 1) + "\n"
	if err := os.WriteFile(filepath.Join(folder, "go.mod"), []byte(mod), 0o600); err != nil {
		return "", err
	}

	unfinished := fmt.Sprintf("%s.%d", path, os.Getpid())
	build := exec.Command("go", "build", "-C", folder, "-mod=mod", "-ldflags=-s", "-o", unfinished, p.Package)
	build.Env = append(build.Environ(), "GOGC=400") // more memory, less time
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", p.Package, err, out)
	}
	return path, os.Rename(unfinished, path)
}
