package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestReadme runs the README's blocks of commands. It skips the first block, because the demo has tests of its own, and
// "make test" would run this test again. test/rules checks the README's excerpts of code.
func TestReadme(t *testing.T) {
	t.Parallel()
	page := docpage.Read(t, "../../README.md")

	_, hello, _ := strings.Cut(require.File(t, "../../examples/hello/main.go"), "\n") // without the package comment
	if got := page.Code(t, "Use it", "go"); got != hello {
		t.Errorf("got the program\n%s\nwant all of examples/hello, which its own test runs:\n%s", got, hello)
	}

	install := page.Blocks(t, "Run a cluster", 1)[0]
	tutorial := docpage.Read(t, "../../docs/tutorial.md").Blocks(t, "1.", 2)[0]
	if strings.TrimSpace(install) != strings.TrimSpace(tutorial) {
		t.Errorf("got the commands\n%s\nwant those that TestTutorial runs:\n%s", install, tutorial)
	}

	dir := t.TempDir()
	require.NoError(t, os.Symlink(program.Path(), filepath.Join(dir, "fencelock")))
	const writeScripts = `for name in deploy.sh backup; do printf '#!/bin/sh\necho $0 ran\n' >$name; chmod +x $name; done` + "\n"
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", writeScripts+page.Blocks(t, "Lock from the command line", 1)[0])
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "FENCELOCK_CLIENT_ENDPOINTS=" + clustertest.Start(t, 1).Endpoint(0)}

	out, err := cmd.CombinedOutput()
	for _, want := range []string{"./deploy.sh ran", "./backup ran", "History of deploy"} {
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("got %v and the output\n%s\nwant %q", err, out, want)
		}
	}
}
