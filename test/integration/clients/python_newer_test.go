//go:build release

package main

import (
	"cmp"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// newerPythons matches the interpreters that test/setup.sh --release installs. The variable TEST_PYTHONS replaces the pattern.
const newerPythons = "/opt/fencelock-test/python-*/bin/python3"

func TestNewerPythons(t *testing.T) {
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
