// Package binary tests the fencelock program as its users run it: as processes, with real signals, ports and files.
package binary

import (
	"bytes"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/test/internal/program"
)

func TestMain(m *testing.M) { program.Main(m) }

// result is how a command ended.
type result struct {
	code           int
	stdout, stderr string
}

// run runs fencelock, and waits for it to exit.
func run(t *testing.T, args ...string) result {
	t.Helper()
	cmd := program.Command(t, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr

	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// want checks the exit code, and that standard error contains each of the parts.
func (r result) want(t *testing.T, code int, parts ...string) result {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d; standard error: %s", r.code, code, r.stderr)
	}
	for _, part := range parts {
		if !strings.Contains(r.stderr, part) {
			t.Errorf("standard error %q, want it to contain %q", r.stderr, part)
		}
	}
	return r
}

// awaitExit waits until a process exits by itself.
func awaitExit(t *testing.T, p *program.Process) (code int, rest []string) {
	t.Helper()
	return p.Stop(t, 0) // signal 0 is not delivered
}
