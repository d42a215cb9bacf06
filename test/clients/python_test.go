package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

const (
	pythonDir = "../../client/python"

	// newerPythons matches the interpreters that test/setup.sh --release installs. The variable TEST_PYTHONS replaces the pattern.
	newerPythons = "/opt/fencelock-test/python-*/bin/python3"
)

// python has the packages that the tests pin. The path is absolute, because it runs in several directories.
var python, _ = filepath.Abs(pythonDir + "/tests/.venv/bin/python")

func TestPython(t *testing.T) {
	t.Parallel()
	needPython(t)
	runPytest(t, python)
}

func TestNewerPythons(t *testing.T) {
	if testing.Short() {
		t.Skip(`repeats the whole suite, so it is a part of "make test-release"`)
	}
	t.Parallel()
	pattern := cmp.Or(os.Getenv("TEST_PYTHONS"), newerPythons)
	interpreters, err := filepath.Glob(pattern)
	require.NoError(t, err)
	if len(interpreters) == 0 {
		skip.Test(t, "nothing matches %s: run test/setup.sh --release", pattern)
	}
	needPython(t)
	for _, interpreter := range interpreters {
		t.Run(filepath.Base(filepath.Dir(filepath.Dir(interpreter))), func(t *testing.T) {
			venv := t.TempDir()
			runIn(t, ".", nil, pythonDir+"/tests/install.sh", interpreter, venv)
			runPytest(t, filepath.Join(venv, "bin/python"))
		})
	}
}

func runPytest(t *testing.T, python string) {
	t.Helper()
	runIn(t, pythonDir, sharedRig(t).variables(), python, "-m", "pytest", "-p", "no:cacheprovider")
}

func TestPythonFormat(t *testing.T) {
	t.Parallel()
	needPython(t)
	runIn(t, ".", nil, python, "-m", "black", "--check", "--diff", pythonDir, "worker.py")
}

func TestPythonTypes(t *testing.T) {
	t.Parallel()
	needPython(t)
	runIn(t, pythonDir, nil, python, "-m", "mypy", "--cache-dir", os.DevNull)
}

// wheel records the one installation of the Python client.
var wheel struct {
	once sync.Once
	err  error
}

// needPython installs the Python client from a wheel. From then on, that is what every child process imports.
func needPython(t *testing.T) {
	t.Helper()
	need(t, "/usr/bin/python3")
	dir := filepath.Join(sharedRig(t).dir, "python")
	wheel.once.Do(func() { wheel.err = installWheel(dir) })
	require.NoError(t, wheel.err)
}

func installWheel(dir string) error {
	// The build runs in a copy, because setuptools would pack the leftovers of an earlier one.
	const script = `
tests/install.sh
mkdir -p "$2/source"
cp -R pyproject.toml README.md fencelock "$2/source"
"$1" -m pip wheel --no-index --no-build-isolation --wheel-dir "$2" "$2/source"
"$1" -m pip install --no-index --target "$2/installed" "$2"/fencelock-*.whl
test -f "$2/installed/fencelock/py.typed"`
	cmd := exec.Command("sh", "-exc", script, "sh", python, dir)
	cmd.Dir = pythonDir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("install the Python client: %w\n%s", err, out)
	}
	// Without PYTHONSAFEPATH, the sources in the working directory would come first.
	return errors.Join(os.Setenv("PYTHONPATH", filepath.Join(dir, "installed")), os.Setenv("PYTHONSAFEPATH", "1"))
}
