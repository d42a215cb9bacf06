//go:build release

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// TestGuidesInProduction installs a cluster with the commands of docs/operations/install.md. It then runs each guide's
// programs with that guide's settings for production, as a user whose prefix has two segments.
func TestGuidesInProduction(t *testing.T) {
	site := install(t)
	overHTTP := site.page(t, "guides/connect.md").Blocks(t, "Connect a client", 1)[0]
	hold := site.page(t, "operations/install.md").Blocks(t, "Hold a lock", 1)[0]
	overGRPC, _, _ := strings.Cut(hold, "fencelock lock")
	overGRPC += "export FENCELOCK_CLIENT_USER=billing\n"
	protect := site.page(t, "guides/libraries.md").Blocks(t, "Protect a row", 1)[0]

	t.Run("Go", func(t *testing.T) {
		host, page := site.newHost(t, overGRPC), site.page(t, "guides/go-sql.md")
		host.run(page.Blocks(t, "Protect a row", 2)[0])
		host.runGo(page.Code(t, "Protect a row", "go"), "withdrew 10", "stale fencing token")
		host.runGo(site.page(t, "guides/go-jobs.md").Code(t, "Run a scheduled job", "go"), "sending the invoices")
		host.runGo(site.page(t, "guides/fencing.md").Code(t, "Files", "go"))
	})

	t.Run("Python", func(t *testing.T) {
		needPython(t)
		host, page := site.newHost(t, overHTTP), site.page(t, "guides/python.md")
		host.run(protect)
		host.run(python+" "+host.save("withdraw.py", page.Code(t, "Write under the lock", "python")), "90")
		host.run(python+" "+host.save("stale.py", page.Code(t, "See a stale write", "python")), "refused:")
		host.lead(page, "python", buildPythonLeader)
	})

	t.Run("JavaScript", func(t *testing.T) {
		host, page := site.newHost(t, overHTTP), site.page(t, "guides/javascript.md")
		host.run(protect)
		host.lead(page, "js", buildJavaScriptLeader) // also installs the packages
		host.run("node "+host.save("withdraw.mjs", page.Code(t, "Write under the lock", "js")), "withdrew 10")
		host.run("node "+host.save("stale.mjs", page.Code(t, "See a stale write", "js")), "refused:")
		host.run("node "+host.save("jobs.mjs", page.Code(t, "Run a job once", "js")), "builds the report", "three at a time")
	})

	t.Run("Java", func(t *testing.T) {
		needJava(t)
		host, page := site.newHost(t, overHTTP), site.page(t, "guides/java.md")
		host.run(protect)
		host.run("java "+host.save("Bank.java", page.Code(t, "See a stale write", "java")), "refused:")
		host.lead(page, "java", buildJavaLeader)
	})

	t.Run("Spring", func(t *testing.T) {
		host, page := site.newHost(t, "export CERTS=fencelock-certs\n"), site.page(t, "guides/spring.md")
		host.run(protect)
		host.save("application.properties", page.Code(t, "Set up", "properties")+page.Code(t, "Connect to a cluster", "properties"))

		web := require.Must(port.Free())(t)
		application := host.start(fmt.Sprint(host.buildSpring(page), " --server.address=127.0.0.1 --server.port=", web))
		awaitOutput(application, "Started BankApplication")
		host.run(fmt.Sprintf("curl -fsS -X POST 127.0.0.1:%d/accounts/42/withdraw/10", web), "90")
	})

	t.Run("curl", func(t *testing.T) {
		page := site.page(t, "guides/http.md")
		host := site.newHost(t, page.Blocks(t, "Connect from another machine", 1)[0])
		withoutAddress := strings.NewReplacer("F=http://127.0.0.1:2382/v1\n", "").Replace
		host.run(withoutAddress(page.Blocks(t, "Acquire a lock", 1)[0]), `"status":409`)
		host.run(page.Blocks(t, "Retry safely", 1)[0], productionPrefix+"accounts/42#")
		host.run(withoutAddress(site.page(t, "guides/kv.md").Blocks(t, "Over HTTP", 1)[0])+`echo "read $BALANCE"`, "read 100")
	})

	t.Run("command line", func(t *testing.T) {
		host := site.newHost(t, overGRPC)
		host.run("! fencelock lock accounts/42 -- true", "permission denied")
		host.run(site.page(t, "guides/kv.md").Blocks(t, "From the command line", 1)[0], " 130\n")

		// The table is first protected without the prefix, which protecting it again must mend.
		page := site.page(t, "guides/sql.md")
		withdraw := page.Blocks(t, "Write behind it", 1)[0]
		host.save("withdraw.sql", page.Code(t, "Write behind it", "sql"))
		host.run(strings.ReplaceAll(site.page(t, "guides/go-sql.md").Blocks(t, "Protect a row", 2)[0], productionPrefix, ""))
		host.run("! "+withdraw, "needs the lock accounts/42")
		host.run(page.Blocks(t, "Install it", 2)[0])
		host.run(withdraw, "COMMIT")
	})

	t.Run("cron", func(t *testing.T) {
		page := site.page(t, "guides/cron.md")
		asScript := strings.NewReplacer(
			"\n0 2 * * * ", "\n", "/usr/local/bin", "$PATH", "/etc/backup/tls", "fencelock-certs", "-- backup", "-- echo backed up")
		site.newHost(t, "set -a\n").run(asScript.Replace(page.Blocks(t, "Write the crontab", 1)[0]), "backed up")
		site.newHost(t, overGRPC).run(page.Blocks(t, "See how a job has run", 1)[0], "succeeded")
	})
}

// productionPrefix replaces the prefix that the installation guide grants to the user billing.
const productionPrefix = "billing/eu/"

// guideNames matches the beginning of each lock name in the guides, after the text that shows it to be one.
var guideNames = regexp.MustCompile("([\"'` ]|/locks/|/kv/)(accounts/|reports/|invoices/|cron/|uploads|top-up)")

// installation is the cluster of the installation guide. Its hosts are loopback addresses, with free ports.
type installation struct {
	certs string // the administrator's directory of certificates
	local *strings.Replacer
}

func install(t *testing.T) *installation {
	hosts := []string{"a.example", "b.example", "c.example"}
	replacements := []string{"billing/", productionPrefix, "./fencelock ", "fencelock "}
	for i, host := range hosts {
		for _, standard := range []string{":2379", ":2380", ":2382"} {
			replacements = append(replacements, host+standard, fmt.Sprintf("127.0.0.%d:%d", i+2, require.Must(port.Free())(t)))
		}
	}
	admin := &shellHost{t: t, dir: t.TempDir(), settings: "export FENCELOCK_NEW_PASSWORD=" + password + "\n"}
	site := &installation{certs: filepath.Join(admin.dir, "fencelock-certs"), local: strings.NewReplacer(replacements...)}

	page := site.page(t, "operations/install.md")
	admin.run(page.Blocks(t, "Certificates", 1)[0])

	// All loopback addresses belong to this machine, so each member has to be told which is its own.
	const ownAddresses = " --name HOST:2380 --advertise-peer HOST:2380 --listen-client HOST:2379 --listen-metrics off"
	server := strings.TrimSpace(page.Blocks(t, "Run without systemd", 1)[0]) + ownAddresses
	var members []*replica
	for _, host := range hosts {
		onHost := strings.NewReplacer("HOST", host, "0.0.0.0", host, "/var/lib/fencelock", host, "/etc/fencelock/tls", site.certs)
		members = append(members, admin.start(site.local.Replace(onHost.Replace(server))))
	}
	for _, member := range members {
		awaitOutput(member, "ready name=")
	}

	admin.run(page.Blocks(t, "Users", 1)[0])
	return site
}

func awaitOutput(r *replica, text string) {
	r.t.Helper()
	require.Eventually(r.t, 3*testTimeout, 100*time.Millisecond, "the output has "+text, func() bool {
		return strings.Contains(r.log(), text)
	})
}

// page reads a page of docs/, with the cluster's addresses, and with the user's prefix before each lock name.
func (site *installation) page(t *testing.T, name string) *docpage.Page {
	t.Helper()
	text := site.local.Replace(require.File(t, root, "docs", name))
	return docpage.Parse(guideNames.ReplaceAllString(text, "${1}"+productionPrefix+"${2}"))
}

// shellHost stands for a machine on which the reader runs commands.
type shellHost struct {
	t        *testing.T
	dir      string
	settings string // lines that run before every command
}

// newHost returns a service's host. It has an empty database, and no other user's certificates.
func (site *installation) newHost(t *testing.T, settings string) *shellHost {
	r := sharedRig(t)
	database := "bank" + r.nextID()
	require.NoError(t, r.postgres.CreateDatabase(database))
	settings += fmt.Sprintf("export DATABASE_URL='postgresql://%s/%s?user=postgres'\n", r.postgres.Addr(), database)

	h := &shellHost{t: t, dir: t.TempDir(), settings: settings}
	for _, name := range []string{"ca.pem", "billing.pem", "billing.key"} {
		h.save("fencelock-certs/"+name, require.File(t, site.certs, name))
	}
	return h
}

// save writes a file and its directories, and returns its path.
func (h *shellHost) save(name, text string) string {
	h.t.Helper()
	require.NoError(h.t, os.MkdirAll(filepath.Join(h.dir, filepath.Dir(name)), 0o700))
	return save(h.t, h.dir, name, text)
}

func (h *shellHost) command(script string) []string {
	path := "PATH=" + sharedRig(h.t).dir + ":" + os.Getenv("PATH")
	return []string{"env", "-C", h.dir, path, "FENCELOCK_CLIENT_REQUEST_TIMEOUT=60s", "sh", "-ec", h.settings + script}
}

// start starts a program, which is killed when the test ends.
func (h *shellHost) start(program string) *replica {
	return startReplica(h.t, h.command("exec "+program))
}

// run runs commands, and returns their output. All must succeed, and the output must contain each text in want.
func (h *shellHost) run(script string, want ...string) string {
	h.t.Helper()
	command := h.command(script) // may have to start the rig
	ctx, cancel := context.WithTimeout(h.t.Context(), 2*testTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.WaitDelay = time.Second

	out, err := cmd.CombinedOutput()
	if err != nil {
		h.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	for _, text := range want {
		if !strings.Contains(string(out), text) {
			h.t.Errorf("%s: got %s, want %q in it", script, out, text)
		}
	}
	return string(out)
}

func (h *shellHost) runGo(source string, want ...string) {
	h.t.Helper()
	runIn(h.t, root, nil, "go", "build", "-ldflags=-s", "-o", filepath.Join(h.dir, "main"), h.save("main.go", source))
	h.run("./main", want...)
}

// lead empties the account, and runs a guide's leader until it has topped it up.
func (h *shellHost) lead(page *docpage.Page, language string, build func(t *testing.T, dir, lead, resign string) []string) {
	h.t.Helper()
	h.run(`psql "$DATABASE_URL" -c 'SELECT fencelock.bypass(); UPDATE accounts SET balance = 0'`)

	command := build(h.t, h.dir, page.Code(h.t, "Elect a leader", language), page.Code(h.t, "Resign at SIGTERM", language))
	leader := h.start("'" + strings.Join(command, "' '") + "'")
	require.Eventually(h.t, 3*testTimeout, time.Second, "the leader tops the account up", func() bool {
		return h.run(`psql "$DATABASE_URL" -Atc 'SELECT balance FROM accounts WHERE id = 42'`) == "100\n"
	})
	leader.terminate()
}

// springModules builds the guide's project together with a copy of the client, which therefore need not be installed.
const springModules = `<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>com.example</groupId>
  <artifactId>modules</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <modules>
    <module>client</module>
    <module>bank</module>
  </modules>
</project>`

// buildSpring builds the application of the Spring guide, and returns its command.
func (h *shellHost) buildSpring(page *docpage.Page) string {
	h.t.Helper()
	require.NoError(h.t, os.CopyFS(filepath.Join(h.dir, "client"), os.DirFS(javaDir)))
	h.save("pom.xml", springModules)
	h.save("bank/pom.xml", page.Code(h.t, "Set up", "xml"))
	h.save("bank/src/main/java/com/example/bank/BankApplication.java", page.Code(h.t, "Write under the lock", "java"))
	runIn(h.t, h.dir, []string{workers.MavenOptions()}, "mvn", "--batch-mode", "--quiet", "--projects", "bank", "--also-make",
		"-DskipTests", "-Dmaven.javadoc.skip", "-Dmaven.source.skip", "package", "dependency:copy-dependencies")

	application := []string{"-cp", "'bank/target/classes:bank/target/dependency/*'", "com.example.bank.BankApplication"}
	return strings.Join(slices.Concat([]string{"java"}, workers.JavaOptions(), application), " ")
}
