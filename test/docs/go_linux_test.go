//go:build long

package docs

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestGoPage runs the service at the top of docs/guides/go.md and the commands that call it, and compares the output with the page.
// It leaves out the commands that set up a module, because "go mod tidy" needs the network.
func TestGoPage(t *testing.T) {
	const heading = "Keep a balance"
	page := docpage.Read(t, "../../docs/guides/go.md")
	example := buildExample(t, "deposits")

	t.Parallel() // after the build, which would starve the members of other tests
	address := clustertest.FreeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	env := []string{
		"PATH=" + program.Dir() + ":" + os.Getenv("PATH"),
		"PORT=" + port,
		"FENCELOCK_CLIENT_ENDPOINTS=" + clustertest.Start(t, 1).Endpoint(0),
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
	}
	run := func(script string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", strings.ReplaceAll(script, "localhost:8080", address))
		cmd.Env = env
		return cmd.CombinedOutput()
	}

	service := exec.CommandContext(t.Context(), example)
	service.Env = env
	require.NoError(t, service.Start())
	t.Cleanup(func() { _ = service.Wait() }) // the end of the test's context kills it
	require.Eventually(t, require.Timeout, 10*time.Millisecond, "the service listens", func() bool {
		_, err := run("curl -s localhost:8080")
		return err == nil
	})

	out, err := run(page.Blocks(t, heading, 1)[0] + "echo") // only a terminal gets a newline after a value
	if want := page.Output(t, heading); err != nil || string(out) != want {
		t.Errorf("got %v and the output\n%s\nwant\n%s", err, out, want)
	}

	out, err = run(`fencelock lock accounts/42 -- fencelock kv put accounts/42 balance damaged
curl -sS -d amount=10 localhost:8080/accounts/42/deposits
fencelock kv get accounts/42 balance --peek`)
	if err != nil || !strings.HasSuffix(string(out), "invalid syntax\ndamaged") {
		t.Errorf("a deposit to an unreadable balance: got %v and the output\n%s\nwant a refusal", err, out)
	}
}

// TestGoSQLPage does the same for the database's commands and the program at the top of docs/guides/go-sql.md.
func TestGoSQLPage(t *testing.T) {
	const heading = "Protect a row"
	page := docpage.Read(t, "../../docs/guides/go-sql.md")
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
