//go:build long

package docs

import (
	"context"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestTutorial runs every block of docs/tutorial.md, and compares all that the second shell prints with
// the page. It runs the steps twice, as a reader may. Only the ports and the directory differ from the reader's.
func TestTutorial(t *testing.T) {
	page := docpage.Read(t, "../../docs/tutorial.md")
	setup := page.Blocks(t, "1.", 2)
	last := page.Blocks(t, "5.", 3)
	steps := setup[1] + page.Blocks(t, "2.", 1)[0] + page.Blocks(t, "3.", 1)[0] + page.Blocks(t, "4.", 1)[0] + last[0] + last[1]
	script := steps + steps + last[2] + `psql -XAt -d postgres -c "SELECT count(*) FROM pg_database WHERE datname = 'lock_tutorial'"`
	want := strings.Repeat(page.Output(t, "2.")+page.Output(t, "4.")+page.Output(t, "5."), 2) + "0\n"
	for _, block := range page.Unused() {
		t.Errorf("no test runs this block:\n%s", block)
	}

	dir := t.TempDir()
	buildLine, serverLine, _ := strings.Cut(setup[0], "\n")
	build := exec.CommandContext(t.Context(), "sh", "-c", strings.Replace(buildLine, "-o ", `-o "$0"/`, 1), dir)
	build.Dir = "../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", buildLine, err, out)
	}

	t.Parallel() // after the build, which would starve the members of other tests
	endpoint := clustertest.FreeAddress(t)
	postgres, err := url.Parse(servers.StartPostgres(t).DSN("postgres"))
	require.NoError(t, err)
	env := []string{
		"PATH=" + filepath.Dir(servers.Psql(t)) + ":" + os.Getenv("PATH"),
		"PGHOST=" + postgres.Hostname(),
		"PGPORT=" + postgres.Port(),
		"PGUSER=" + postgres.User.Username(),
		"FENCELOCK_CLIENT_ENDPOINTS=" + endpoint,
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
		"FENCELOCK_SERVER_LISTEN_CLIENT=" + endpoint,
		"FENCELOCK_SERVER_LISTEN_PEER=" + clustertest.FreeAddress(t),
		"FENCELOCK_SERVER_LISTEN_METRICS=off",
		"FENCELOCK_SERVER_LISTEN_HTTP=off",
	}
	shell := func(ctx context.Context, script string) *exec.Cmd {
		cmd := exec.CommandContext(ctx, "sh", "-c", script)
		cmd.Dir, cmd.Env, cmd.WaitDelay = dir, env, time.Second
		return cmd
	}

	server := program.StartCommand(t, shell(t.Context(), "exec "+serverLine))
	defer server.Stop(t, syscall.SIGINT)
	server.AwaitLine(t, "ready ")

	ctx, cancel := context.WithTimeout(t.Context(), 6*program.Timeout)
	defer cancel()
	out, err := shell(ctx, script).CombinedOutput()
	if err != nil || !outputPattern(want).Match(out) {
		t.Errorf("got %v and the output\n%s\nwant\n%s", err, out, want)
	}
}
