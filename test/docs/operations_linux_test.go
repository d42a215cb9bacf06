//go:build long

package docs

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/program"
)

// TestOperationsPages installs members without systemd or containers, and runs the pages on jobs and health checks against them.
// TestSystemd and TestCompose in test/release/deploy follow the other installations, and then the procedures for operators.
func TestOperationsPages(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		skip.Test(t, "curl is not installed: apt-get install curl")
	}
	t.Parallel()

	var text string
	for _, name := range []string{"operations/install.md", "guides/cron.md", "reference/metrics.md"} {
		text += require.File(t, "../../docs", name)
	}
	page := docpage.Parse(text)

	runOneMember(t, page)
	runSecureCluster(t, page)

	for _, block := range page.Unused("Run in containers", "Run with systemd", "Log in to the console") {
		t.Errorf("no test runs this block:\n%s", block)
	}
}

func runOneMember(t *testing.T, page *docpage.Page) {
	s := newSite(t)
	// The variables repeat the default addresses, so that the site replaces them.
	s.exports = "export FENCELOCK_CLIENT_ENDPOINTS=127.0.0.1:2379\n"
	starting := page.Blocks(t, "Start one member", 2)
	s.startMembers("env FENCELOCK_SERVER_LISTEN_PEER=127.0.0.1:2380 "+starting[0], "a")
	s.shell("a", starting[1], "leader", "I hold the lock")

	began := time.Now() // a run shortly before the hour counts toward the next tick
	out := s.shell("a", page.Blocks(t, "Run a scheduled job", 1)[0], "report sent")
	sameTick := time.Now().Add(time.Minute).Truncate(time.Hour).Equal(began.Truncate(time.Hour))
	if sameTick && strings.Count(out, "report sent") != 1 {
		t.Errorf("got %s, want one run of the job", out)
	}
	s.destroyMembers("a")
}

func runSecureCluster(t *testing.T, page *docpage.Page) {
	s := newSite(t)
	s.shell("a", page.Blocks(t, "Certificates", 1)[0])
	for _, host := range []string{"a", "b", "c"} {
		for _, file := range memberFiles(s.address(host)) {
			s.copy("fencelock-certs/"+file, host, "tls")
		}
	}
	server := page.Blocks(t, "Run without systemd", 1)[0]
	s.startMembers(server, "a", "b", "c")

	s.shell("a", page.Blocks(t, "Users", 1)[0], "leader")
	s.shell("a", page.Blocks(t, "Hold a lock", 1)[0], "billing/hello#")
	s.shell("a", "! fencelock locks reports/ --user billing", "permission denied")
	s.shell("a", "fencelock locks reports/ --user oncall")

	s.shell("a", page.Blocks(t, "Health", 1)[0], "ready", "alive", "fencelock_locks_held")
	runCrontab(t, s, page)
	s.destroyMembers("a", "b", "c")
}

// The commands that "cert create" prints work word for word, from a machine where no member listens on the default address.
func TestCertCreatePrintsWorkingCommands(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	own := s.address("b")
	output := s.shell("a", "fencelock cert create --peers b.example:2380 --client billing,ann@example.com")
	for _, file := range memberFiles(own) {
		s.copy("fencelock-certs/"+file, "b", "tls")
	}
	s.startMembers(printedCommand(t, output, "server"), "b")

	follow := func(output string) (commands []string) {
		s.exports = strings.Join(exportLine.FindAllString(output, -1), "")
		for _, command := range regexp.MustCompile(`(?m)^fencelock .*`).FindAllString(output, -1) {
			if !strings.HasPrefix(command, "fencelock server ") && command != "fencelock console" {
				s.shell("a", command)
				commands = append(commands, command)
			}
		}
		s.exports = ""
		return commands
	}

	follow(output)
	for args, want := range map[string]int{
		"--client later": 2, // a grant and a lock

		// Files that replace those in use need no command, and least of all one that changes a user's rights.
		"--peers b.example:2380 --client root,billing --force": 0,
		"--peers b.example:2380 --client billing --renew":      0,
	} {
		if got := follow(s.shell("a", "fencelock cert create "+args)); len(got) != want {
			t.Errorf("%s: got %q, want %d commands", args, got, want)
		}
	}

	const asLater = " --user later --tls-dir fencelock-certs --endpoints b.example:2379"
	s.shell("a", "fencelock lock later/1"+asLater+" -- true")
	s.shell("a", "! fencelock locks billing/"+asLater, "permission denied")
	s.destroyMembers("b")
}

// runCrontab runs the page's crontab as cron would: on a host without a member, and without the operator's variables.
func runCrontab(t *testing.T, s *site, page *docpage.Page) {
	s.shell("a", "fencelock cert create --client backup && fencelock auth grant backup --prefix cron/ --no-password")
	for _, file := range []string{"ca.pem", "backup.pem", "backup.key"} {
		s.copy("fencelock-certs/"+file, "d", "tls")
	}

	crontab := page.Blocks(t, "Write the crontab", 1)[0]
	script := "set -a\n" + strings.NewReplacer("\n0 2 * * * ", "\n", "/usr/local/bin", "$PATH", "/etc/backup/tls", "tls").Replace(crontab)
	cron := *s
	cron.exports = ""

	withoutTLS := strings.NewReplacer("FENCELOCK_TLS_DIR=tls", "FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s", "fencelock once", "! fencelock once")
	cron.shell("d", withoutTLS.Replace(script), "it uses TLS", "no member answers")
	cron.shell("d", script, "backed up")
	s.shell("a", page.Blocks(t, "See how a job has run", 1)[0], "succeeded")
	cron.shell("d", script, "backed up")
}

// site simulates the hosts that the pages use, a.example to d.example. Each has a loopback address and a directory.
// Commands run as written, except that host names, ports and absolute paths are replaced.
type site struct {
	t       *testing.T
	network string            // the first three bytes of the addresses
	ports   map[string]string // a free one for each of the standard ports
	dir     string
	exports string // the export lines that have run, as in one long shell session
	members map[string]*program.Process
}

var exportLine = regexp.MustCompile(`(?m)^export .*\n`)

// backupJob is a script that writes the page's job to the file $0. If this process wrote the file itself, a child of a
// parallel test could inherit the open descriptor, and the kernel would then refuse to execute the job.
const backupJob = `printf '#!/bin/sh\necho backed up\n' >"$0" && chmod +x "$0"`

func newSite(t *testing.T) *site {
	s := &site{t: t, dir: t.TempDir(), members: map[string]*program.Process{}, ports: map[string]string{}}
	for _, standard := range []string{":2379", ":2380", ":2381", ":2382"} {
		free, err := port.Free()
		// A port such as 23790 begins with a standard one, and would be replaced again in a command that a member prints.
		for err == nil && free >= 23790 && free <= 23829 {
			free, err = port.Free()
		}
		require.NoError(t, err)
		s.ports[standard] = fmt.Sprint(":", free)
	}

	s.network = fmt.Sprintf("127.%d.%d.", 1+rand.IntN(250), rand.IntN(250))
	for _, host := range []string{"a", "b", "c", "d"} {
		require.NoError(t, os.MkdirAll(filepath.Join(s.dir, host, "tls"), 0o700))
	}
	require.NoError(t, exec.CommandContext(t.Context(), "sh", "-c", backupJob, filepath.Join(s.dir, "backup")).Run())
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, ".curlrc"), []byte("retry = 6\n"), 0o600)) // a busy member is not ready
	return s
}

func (s *site) address(host string) string { return s.network + strconv.Itoa(int(host[0]-'a')+1) }

// command returns a shell that runs a script on a host.
func (s *site) command(ctx context.Context, host, script string) *exec.Cmd {
	own, dir := s.address(host), filepath.Join(s.dir, host)
	replacements := []string{
		"127.0.0.1", own, "0.0.0.0", own,
		"/var/lib/fencelock", "data", "/etc/fencelock/tls", "tls",
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		replacements = append(replacements, name+".example", s.address(name))
	}
	for standard, free := range s.ports {
		replacements = append(replacements, standard, free)
	}

	cmd := exec.CommandContext(ctx, "sh", "-ec", strings.NewReplacer(replacements...).Replace(script))
	cmd.Dir, cmd.WaitDelay = dir, time.Second
	cmd.Env = []string{
		"PATH=" + program.Dir() + ":" + s.dir + ":" + os.Getenv("PATH"),
		"CURL_HOME=" + s.dir,
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
		"FENCELOCK_NEW_PASSWORD=secret",
		// All loopback addresses belong to this machine, so a member cannot work out which of them is its own.
		"FENCELOCK_SERVER_NAME=" + own + s.ports[":2380"],
		"FENCELOCK_SERVER_ADVERTISE_PEER=" + own + s.ports[":2380"],
		"FENCELOCK_SERVER_LISTEN_CLIENT=" + own + s.ports[":2379"],
		"FENCELOCK_SERVER_LISTEN_METRICS=" + own + s.ports[":2381"],
		"FENCELOCK_SERVER_LISTEN_HTTP=" + own + s.ports[":2382"],
	}
	return cmd
}

// shell runs commands on a host, and returns their output. All must succeed, and the output must contain each text in want.
func (s *site) shell(host, script string, want ...string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*program.Timeout)
	defer cancel()
	out, err := s.command(ctx, host, s.exports+script).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}

	for _, part := range want {
		if !strings.Contains(string(out), part) {
			s.t.Errorf("%s: got %s, want %q in it", script, out, part)
		}
	}

	s.exports += strings.Join(exportLine.FindAllString(script, -1), "")
	return string(out)
}

// startMembers starts a member on each of the hosts, and waits until all are ready.
func (s *site) startMembers(command string, hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		s.members[host] = program.StartCommand(s.t, s.command(s.t.Context(), host, "exec "+command))
	}
	for _, host := range hosts {
		s.members[host].AwaitLine(s.t, "ready ")
	}
}

// destroyMembers kills the members on the hosts, and deletes their data.
func (s *site) destroyMembers(hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		s.members[host].Stop(s.t, syscall.SIGKILL)
		require.NoError(s.t, os.RemoveAll(filepath.Join(s.dir, host, "data")))
	}
}

// monitor returns a page from the port for metrics and health checks of a host's member.
func (s *site) monitor(host, path string) string {
	s.t.Helper()
	once := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	_, body := program.Request(s.t, once, http.MethodGet, "http://"+s.address(host)+s.ports[":2381"]+path)
	return body
}

// copy copies a file from host a to a directory of a host.
func (s *site) copy(file, host, dir string) {
	s.t.Helper()
	to := filepath.Join(s.dir, host, dir, filepath.Base(file))
	require.NoError(s.t, os.WriteFile(to+".new", []byte(require.File(s.t, s.dir, "a", file)), 0o600))
	require.NoError(s.t, os.Rename(to+".new", to))
}

// memberFiles returns the certificates and keys that the member at an address needs.
func memberFiles(address string) []string {
	return []string{"ca.pem", "peer-ca.pem", "jwt.key", address + ".pem", address + ".key", address + "-peer.pem", address + "-peer.key"}
}

// printedCommand finds a fencelock command that appears on a line of its own in the output of another command.
func printedCommand(t *testing.T, output, command string) string {
	t.Helper()
	found := regexp.MustCompile(`(?m)^ *(fencelock ` + command + ` .*)`).FindStringSubmatch(output)
	if found == nil {
		t.Fatalf("got %s, want the command %q in it", output, command)
	}
	return found[1]
}
