//go:build long

package docs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestGoPage runs the database's commands and the program at the top of docs/guides/go.md, and compares the output with the page.
// It leaves out the commands that set up a module, because "go mod tidy" needs the network.
func TestGoPage(t *testing.T) {
	const heading = "Protect a row"
	page := docpage.Read(t, "../../docs/guides/go.md")
	example := buildExample(t, "withdraw")

	t.Parallel() // after the build, which would starve the members of other tests
	script := "{\n" + page.Blocks(t, heading, 2)[0] + `} >/dev/null 2>&1
"$0"
psql -XAt -c 'SELECT balance FROM accounts' "$DATABASE_URL"
! psql -X -c 'UPDATE accounts SET balance = 0' "$DATABASE_URL" 2>/dev/null`
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", script, example)
	cmd.Env = []string{
		"PATH=" + program.Dir() + ":" + filepath.Dir(servers.Psql(t)) + ":" + os.Getenv("PATH"),
		"DATABASE_URL=" + servers.StartPostgres(t, "-F").DSN("postgres"),
		"FENCELOCK_CLIENT_ENDPOINTS=" + clustertest.Start(t, 1).Endpoint(0),
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
	}

	out, err := cmd.CombinedOutput()
	if want := page.Output(t, heading) + "80\n"; err != nil || !outputPattern(want).Match(out) {
		t.Errorf("got %v and the output\n%s\nwant\n%s", err, out, want)
	}
}
