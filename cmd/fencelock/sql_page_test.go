package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// TestSQLPage runs the commands of docs/sql.md. Its script is that of examples/fences.
func TestSQLPage(t *testing.T) {
	t.Parallel()
	const examples = "../../examples/fences"
	page := docpage.Read(t, "../../docs/sql.md")
	page.Excerpts(t, "sql", examples+"/withdraw.sql")
	env := []string{
		"PATH=" + filepath.Dir(os.Getenv(binaryVariable)) + ":" + filepath.Dir(servers.Psql(t)) + ":" + os.Getenv("PATH"),
		"DATABASE_URL=" + servers.StartPostgres(t, "-F").DSN("postgres"),
		"FENCELOCK_CLIENT_ENDPOINTS=" + clustertest.Start(t, 1).Endpoint(0),
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
	}
	shell := func(script, want string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", script)
		cmd.Dir, cmd.Env = examples, env
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("%s: got %v and\n%s\nwant success, and %q in it", script, err, out, want)
		}
	}
	const psql = `psql "$DATABASE_URL" -c `
	shell(psql+`'CREATE TABLE accounts (id int, balance int); INSERT INTO accounts VALUES (42, 100); CREATE ROLE app'`, "")

	install := strings.Join(page.Blocks(t, "Install it", 2), "")
	shell(install+install, "CREATE FUNCTION")
	withdraw := page.Blocks(t, "Write behind it", 1)[0]
	shell(withdraw, "UPDATE 1")
	const late = `! FENCELOCK_TOKEN=1 psql -f withdraw.sql "$DATABASE_URL"`
	shell(late, "FL001")

	shell("! "+psql+`'UPDATE accounts SET balance = 0'`, "UPDATE of accounts is refused: it needs the lock accounts/42")
	shell(page.Blocks(t, "Migrations, cascades and repairs", 1)[0], "UPDATE 1")
	shell(psql+`'GRANT ALL ON accounts TO app'; fencelock sql postgresql --grant-bypass app | psql -1 "$DATABASE_URL"; `+
		psql+`'SET ROLE app; SELECT fencelock.bypass(); UPDATE accounts SET balance = balance - 5'`, "UPDATE 1")
	shell(withdraw, "UPDATE 1")

	shell("fencelock acquire accounts/43 --ttl 10m --reason test", "")
	shell(page.Blocks(t, "Pruning", 1)[0], "prune")
	shell(late, "FL002")
	shell(withdraw+psql+`'SELECT balance FROM accounts'`, " 70\n")

	if _, err := exec.LookPath("mariadb"); err != nil {
		skip.Test(t, "MariaDB's shell is not installed: apt-get install mariadb-client-core")
	}
	host, port, _ := net.SplitHostPort(servers.StartMariaDB(t).Addr())
	login := fmt.Sprintf("mariadb() { command mariadb --no-defaults -u root -h %s -P %s \"$@\"; }\n", host, port)
	install = page.Blocks(t, "MariaDB", 1)[0]
	shell(login+"mariadb -e 'CREATE DATABASE bank'\n"+install+install, "")
	shell(login+`! mariadb bank -e "BEGIN; CALL fencelock_advance('a', 2); COMMIT; BEGIN; CALL fencelock_advance('a', 1)"`, "FL001")

	for _, block := range page.Unused() {
		t.Errorf("no test runs this block:\n%s", block)
	}
}
