//go:build long

package docs

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// TestTutorial runs every block of docs/tutorial.md, and compares all that they print with the page. It runs the steps
// twice, as a reader may.
func TestTutorial(t *testing.T) {
	t.Parallel()
	page := docpage.Read(t, "../../docs/tutorial.md")
	postgres, err := url.Parse(servers.StartPostgres(t).DSN("postgres"))
	require.NoError(t, err)
	term := openTerminal(t,
		"PATH="+filepath.Dir(servers.Psql(t))+":"+os.Getenv("PATH"),
		"PGHOST="+postgres.Hostname(),
		"PGPORT="+postgres.Port(),
		"PGUSER="+postgres.User.Username(),
	)
	step := func(number string, blocks int) string { return strings.Join(page.Blocks(t, number, blocks), "") }

	start := page.Blocks(t, "1.", 2)
	term.startCluster(start[0])
	anyRole := strings.NewReplacer("leader", "…", "follower", "…")
	term.paste(start[1], anyRole.Replace(page.Output(t, "1.")))

	for round := range 2 {
		term.paste(step("2.", 2), page.Output(t, "2."))
		term.paste(step("3.", 2), page.Output(t, "3."))
		term.paste(step("4.", 2), page.Output(t, "4."))
		term.paste(step("5.", 1), "")
		term.awaitReady(4 + round)
	}

	protect := page.Blocks(t, "10.", 3)
	for range 2 {
		term.paste(step("6.", 1), "")
		term.paste(step("7.", 1), page.Output(t, "7."))
		term.paste(step("8.", 1), "")
		term.paste(step("9.", 1), page.Output(t, "9."))
		term.paste(protect[0]+protect[1], page.Output(t, "10."))
	}

	term.paste(protect[2]+`psql -XAt -d postgres -c "SELECT count(*) FROM pg_database WHERE datname = 'lock_tutorial'"`, "0\n")
	term.paste(step("Clean up", 1)+"ls", "deploy\nfencelock\n")
	for _, block := range page.Unused() {
		t.Errorf("no test runs this block:\n%s", block)
	}
}
