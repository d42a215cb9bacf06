// Package docs runs the manual. Each test takes the commands or the program that a page shows, runs them against real
// members and databases, and checks the result. A file is named after its page.
package docs

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/test/internal/program"
)

func TestMain(m *testing.M) { program.Main(m) }

// buildExample compiles a program from the folder examples into a directory of its own, and returns its path.
func buildExample(t *testing.T, name string) string {
	t.Helper()
	example := filepath.Join(t.TempDir(), name)
	build := exec.CommandContext(t.Context(), "go", "build", "-o", example, "../../examples/"+name+"/main.go")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", build, err, out)
	}
	return example
}

// runExample runs a program in its directory, and returns its output.
func runExample(t *testing.T, example, endpoint string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), example)
	cmd.Dir = filepath.Dir(example)
	cmd.Env = []string{"FENCELOCK_CLIENT_ENDPOINTS=" + endpoint}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// outputPattern matches the output that a page shows, with any tokens and columns of any width. "…" stands for any text
// within a line or, on a line of its own, for any lines.
func outputPattern(shown string) *regexp.Regexp {
	pattern := regexp.MustCompile(`\d{16}`).ReplaceAllString(regexp.QuoteMeta(shown), `\d+`)
	pattern = regexp.MustCompile(`  +`).ReplaceAllString(pattern, ` +`)
	pattern = strings.NewReplacer("\n…\n", `\n(.*\n)*`, "…", ".*").Replace(pattern)
	return regexp.MustCompile("^" + pattern + "$")
}
