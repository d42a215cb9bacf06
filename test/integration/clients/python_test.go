//go:build system

package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

const pythonDir = "../../../client/python"

// python is the interpreter that has the tests' pinned packages. Its path is absolute, because it runs in several directories.
var python = tree.Python()

func TestPython(t *testing.T) {
	t.Parallel()
	needPython(t)

	// pytest runs one test at a time, and most of them wait. So several processes share the files.
	var shares [3][]string
	for i, file := range require.Must(fs.Glob(os.DirFS(pythonDir), "tests/test_*.py"))(t) {
		shares[i%len(shares)] = append(shares[i%len(shares)], file)
	}

	for i, files := range shares {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			runIn(t, pythonDir, sharedRig(t).variables(), python, append([]string{"-m", "pytest", "-p", "no:cacheprovider"}, files...)...)
		})
	}
}

// wheel records the result of installing the Python client, which happens only once.
var wheel struct {
	once sync.Once
	err  error
}

// needPython installs the Python client from a wheel. From then on, every child process imports the installed copy.
func needPython(t *testing.T) {
	t.Helper()
	need(t, "python3")
	dir := filepath.Join(sharedRig(t).dir, "python")
	wheel.once.Do(func() { wheel.err = tree.InstallPython(dir) })
	require.NoError(t, wheel.err)
}
