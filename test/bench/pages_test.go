//go:build release

package main

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// quotedCommand matches a line of a code block, or a code span, up to its comment, pipe or redirection.
var quotedCommand = regexp.MustCompile("(?m)(?:^|`)((?:go run|go test|make) .*?)(?:`| +[#|<>] |$)")

// TestQuotedCommands checks the flags of the measurements that the pages quote. Running them would take hours.
func TestQuotedCommands(t *testing.T) {
	pages := []string{
		"docs/design/reliability.md", "docs/design/performance.md", "docs/design/safeguards.md",
		"test/bench/README.md", "test/faults/README.md",
	}
	for _, page := range pages {
		matches := quotedCommand.FindAllStringSubmatch(require.File(t, repository, page), -1)
		if len(matches) == 0 {
			t.Errorf("%s: got no commands, want some", page)
		}

		for _, match := range matches {
			command, want := dryRun(match[1])
			cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
			cmd.Dir = must(filepath.Abs(repository))
			if out, _ := cmd.CombinedOutput(); !regexp.MustCompile(want).Match(out) {
				t.Errorf("%s: %s: got\n%s\nwant %q", page, command, out, want)
			}
		}
	}
}

// dryRun returns a variant of a command that measures nothing, and what it prints if the command is valid.
func dryRun(command string) (variant, want string) {
	if args, ok := strings.CutPrefix(command, "go run -C test/bench . "); ok {
		return program + " " + args + " stop", `unexpected argument "stop"`
	}
	if target, ok := strings.CutPrefix(command, "make "); ok {
		return "make --dry-run " + target, `(?m)^(go run|test/\S+\.sh) `
	}
	if strings.HasPrefix(command, "go test ") {
		if !strings.Contains(command, " -bench ") {
			return command + " -list Test", `(?m)^Test`
		}
		return strings.Replace(command, " -bench ", " -list ", 1), `(?m)^Benchmark`
	}
	return command + " -help", `(?m)\A(go: .*\n)*Usage of `
}
