//go:build long

package docs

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
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestSQLPage runs the commands of docs/guides/sql.md. The page's SQL script comes from examples/fences.
func TestSQLPage(t *testing.T) {
	t.Parallel()
	const examples = "../../examples/fences"
	page := docpage.Read(t, "../../docs/guides/sql.md")
	page.Excerpts(t, "sql", examples+"/withdraw.sql")

	env := []string{
		"PATH=" + program.Dir() + ":" + filepath.Dir(servers.Psql(t)) + ":" + os.Getenv("PATH"),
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
	shell(install+install, "DO")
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
	shell(`fencelock sql postgresql --prune accounts/ | psql -v ON_ERROR_STOP=1 "$DATABASE_URL"`, "prune")
	shell(late, "FL002")
	shell(withdraw+psql+`'SELECT balance FROM accounts'`, " 70\n")

	name, login := startMySQLDialect(t)
	install = strings.Replace(page.Blocks(t, "MariaDB and MySQL", 1)[0], "mariadb", name, 1)
	run := func(statements string) string { return name + ` bank -e "` + statements + `"` + "\n" }
	shell(login+install+install, "")
	shell(login+"! "+run("BEGIN; CALL fencelock_advance('a', 2); COMMIT; BEGIN; CALL fencelock_advance('a', 1)"), "FL001")

	const debit = "UPDATE accounts SET balance = balance - 10 WHERE id = 42;"
	protect := "fencelock sql mysql --protect accounts --guard accounts/ --column id --only balance | " + name + " bank\n"
	shell(login+protect+protect+run("INSERT INTO accounts VALUES (42, 100)"), "")
	shell(login+"! "+run(debit), "UPDATE of accounts is refused: it needs the lock accounts/42")
	fenced := run("BEGIN; CALL fencelock_pass('accounts/42', 2, '', TRUE); " + debit + " CALL fencelock_leave('accounts/42', 2); COMMIT")
	shell(login+fenced+run("SELECT balance FROM accounts"), "\n90\n")
	shell(login+"fencelock sql mysql --prune accounts/ | "+name+" bank", "deleted\n1\n")
	shell(login+"! "+fenced, "FL002")

	for _, block := range page.Unused() {
		t.Errorf("no test runs this block:\n%s", block)
	}
}

// startMySQLDialect starts MariaDB or MySQL with a table of accounts. It returns the name of the server's shell, and a
// bash function of that name, which logs in as a user with no more than the privileges that the page lists.
func startMySQLDialect(t *testing.T) (name, login string) {
	t.Helper()
	setup := `CREATE DATABASE bank; CREATE TABLE bank.accounts (id INT PRIMARY KEY, balance INT); CREATE USER app IDENTIFIED BY 'secret';
		GRANT EXECUTE, SELECT, INSERT, UPDATE, DELETE, CREATE, CREATE ROUTINE, ALTER ROUTINE, TRIGGER, LOCK TABLES ON bank.* TO app;`
	shell, startServer := "mariadb", servers.StartMariaDB
	if servers.WantMySQL() {
		shell, startServer = servers.MySQLShell(t), servers.StartMySQL
		setup += "GRANT SUPER ON *.* TO app" // because the binary log is on
	} else if _, err := exec.LookPath(shell); err != nil {
		skip.Test(t, "MariaDB's shell is not installed: apt-get install mariadb-client-core")
	}

	host, port, _ := net.SplitHostPort(startServer(t).Addr())
	options := []string{"--no-defaults", "-h", host, "-P", port}
	if out, err := exec.CommandContext(t.Context(), shell, append(options, "-u", "root", "-e", setup)...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", setup, err, out)
	}

	name = filepath.Base(shell)
	return name, fmt.Sprintf("%s() { command %s %s -u app -psecret \"$@\"; }\n", name, shell, strings.Join(options, " "))
}
