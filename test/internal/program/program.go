// Package program builds the fencelock program for a package of tests, and runs it as real processes.
// test/integration/binary and test/docs use it.
package program

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/link"
)

// Timeout bounds a wait for a process. It is long, because members start slowly on a busy machine.
const Timeout = time.Minute

// path is where Main has built the program. It is set before the first test starts.
var path string

// Main builds the program, runs a package's tests, and removes the program:
//
//	func TestMain(m *testing.M) { program.Main(m) }
func Main(m *testing.M) {
	code, err := buildAndRun(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

func buildAndRun(m *testing.M) (code int, err error) {
	dir, err := os.MkdirTemp("", "fencelock-test")
	if err != nil {
		return 1, err
	}
	defer os.RemoveAll(dir)

	path = filepath.Join(dir, "fencelock")
	if err := link.Fencelock(path); err != nil {
		return 1, err
	}

	return m.Run(), nil
}

// Path returns the path of the program.
func Path() string { return path }

// Dir returns the directory that contains the program, for a shell's PATH.
func Dir() string { return filepath.Dir(path) }

// Command returns a fencelock command that is killed when the test ends. The listeners for metrics and for HTTP are off,
// unless the test passes a flag with a free port.
func Command(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "FENCELOCK_SERVER_LISTEN_METRICS=off", "FENCELOCK_SERVER_LISTEN_HTTP=off"}
	return cmd
}
