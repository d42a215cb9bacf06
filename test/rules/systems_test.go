//go:build long

package rules

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The library is for services on any system; members run on Linux.
func TestLibraryBuildsElsewhere(t *testing.T) {
	for _, goos := range []string{"darwin", "windows"} {
		for _, err := range typeErrors(t, root, goos, "./fencing/...", "./client/...") {
			t.Errorf("for %s: %v", goos, err)
		}
	}
}

func TestCallForOneSystemIsNoticed(t *testing.T) {
	dir := t.TempDir()
	const sample = "package sample\nimport \"syscall\"\nfunc lock() error { return syscall.Flock(0, syscall.LOCK_EX) }\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "sample.go"), []byte(sample), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module sample\n"), 0o600))

	for goos, want := range map[string]int{"darwin": 0, "windows": 2} {
		if got := typeErrors(t, dir, goos, "."); len(got) != want {
			t.Errorf("for %s: got the errors %q, want %d", goos, got, want)
		}
	}
}

// typeErrors type-checks packages for another system. It reads only the declarations of their dependencies.
// That takes seconds, whereas compiling them would take a minute for each system.
func typeErrors(t *testing.T, dir, goos string, patterns ...string) (errs []error) {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps", "-json"}, patterns...)...)
	list.Dir, list.Stderr = dir, os.Stderr
	list.Env = append(list.Environ(), "GOOS="+goos, "CGO_ENABLED=0")
	out, err := list.Output()
	require.NoError(t, err)

	positions := token.NewFileSet()
	checked := checkedPackages{"unsafe": types.Unsafe}
	for listed := json.NewDecoder(bytes.NewReader(out)); listed.More(); { // each package follows its dependencies
		var pkg struct {
			ImportPath, Dir string
			GoFiles         []string
			DepOnly         bool
		}
		require.NoError(t, listed.Decode(&pkg))
		if checked[pkg.ImportPath] != nil {
			continue
		}

		var files []*ast.File
		for _, name := range pkg.GoFiles {
			file, err := parser.ParseFile(positions, filepath.Join(pkg.Dir, name), nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, file)
		}

		config := types.Config{Importer: checked, IgnoreFuncBodies: pkg.DepOnly, Error: func(err error) {
			if !pkg.DepOnly { // the standard library's imports of its vendored packages are not resolved
				errs = append(errs, err)
			}
		}}
		checked[pkg.ImportPath], _ = config.Check(pkg.ImportPath, positions, files, nil)
	}
	return errs
}

// checkedPackages is an importer of packages by their paths.
type checkedPackages map[string]*types.Package

func (c checkedPackages) Import(path string) (*types.Package, error) {
	if c[path] == nil {
		return nil, os.ErrNotExist
	}
	return c[path], nil
}
