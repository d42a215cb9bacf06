//go:build system

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// runIn runs a program in a directory, with additional variables, and shows its output if it fails.
func runIn(t *testing.T, dir string, variables []string, program string, args ...string) {
	t.Helper()
	need(t, program)

	ctx := t.Context()
	if deadline, ok := t.Deadline(); ok { // stop the program first, because a timeout of go test would lose its output
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-30*time.Second))
		defer cancel()
	}

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), variables...)
	cmd.WaitDelay = 10 * time.Second // for children that keep its output open

	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	if skipped.Match(out) {
		skip.Test(t, "%s has skipped tests:\n%s", cmd, out)
	}
}

// skipped matches the summary of pytest, node --test or Maven if a test was skipped. Their exit code does not show that.
var skipped = regexp.MustCompile(`(?m)^=.* \d+ (skipped|xfailed)\b|^\S+ (skipped|todo) [1-9]|Tests run: .*, Skipped: [1-9]`)

func TestSkipsAreNoticed(t *testing.T) {
	t.Parallel()
	needPython(t)

	const pytest = "import pytest\n%s\ndef test_a(): pass\n"
	const node = "import { it } from 'node:test'\nit('a', { %s }, () => {})\n"
	for _, c := range []struct {
		file, text string
		program    []string
		want       bool
	}{
		{"test_a.py", fmt.Sprintf(pytest, ""), []string{python, "-m", "pytest"}, false},
		{"test_a.py", fmt.Sprintf(pytest, "@pytest.mark.skip"), []string{python, "-m", "pytest"}, true},
		{"a.test.mjs", fmt.Sprintf(node, ""), []string{"node", "--test"}, false},
		{"a.test.mjs", fmt.Sprintf(node, "skip: true"), []string{"node", "--test"}, true},
	} {
		need(t, c.program[0])
		cmd := exec.CommandContext(t.Context(), c.program[0], append(c.program[1:], c.file)...)
		cmd.Dir = t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, c.file), []byte(c.text), 0o600))

		if out, err := cmd.CombinedOutput(); err != nil || skipped.Match(out) != c.want {
			t.Errorf("%s: got %v and this output, want skipped tests: %t\n%s", cmd, err, c.want, out)
		}
	}
}

// need skips the test if a program is not installed.
func need(t *testing.T, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		skip.Test(t, "%v: run test/setup.sh --all", err)
	}
}
