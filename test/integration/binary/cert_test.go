//go:build long

package binary

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/internal/program"
)

// The commands that "cert create" prints work, and its certificates are all
// that root and a service need: no password anywhere.
func TestCertificatesAlone(t *testing.T) {
	dir, peer, client := t.TempDir(), clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	made := run(t, "cert", "create", "--tls-dir", dir, "--peers", peer, "--client", "root,billing", "--jwt", "-o", "json").want(t, 0)
	var files struct {
		Server string
		Auth   []string
	}
	if err := json.Unmarshal([]byte(made.stdout), &files); err != nil {
		t.Fatalf("%s: %v", made.stdout, err)
	}

	args := onHost(strings.NewReplacer("/var/lib/fencelock", t.TempDir(), "0.0.0.0:2382", "off").Replace(files.Server), dir)
	server := program.Start(t, append(args, "--listen-client", client)...)
	server.AwaitLine(t, "ready ")

	as := func(user string, args ...string) result {
		t.Helper()
		return run(t, append(args, "--endpoints", client, "--tls-dir", dir, "--user", user)...)
	}
	for _, command := range files.Auth {
		as("root", strings.Fields(command)[1:]...).want(t, 0)
	}
	as("billing", "locks", "billing/").want(t, 0)
	as("billing", "locks", "orders/").want(t, 1, "permission denied")

	// A caller whose certificate has no user is denied permission. The error does not suggest that members are down.
	run(t, "cert", "create", "--tls-dir", dir, "--client", "stranger").want(t, 0)
	for _, command := range []string{
		"status", "member remove x -y", "alarm list", "alarm clear", "store usage", "store purge x -y",
		"auth list", "locks", "snapshot save " + dir + "/backup",
	} {
		r := as("stranger", strings.Fields(command)...).want(t, 1, "permission denied")
		if r.stdout != "" || strings.Contains(r.stderr, "quorum") || strings.Contains(r.stderr, "answer") {
			t.Errorf("%s: got %q and %q, want only the refusal", command, r.stdout, r.stderr)
		}
	}

	as("stranger", "jobs").want(t, 1, "its prefixes cannot be read", "pass a prefix")

	as("root", "auth", "grant", "stranger", "--admin", "--no-password").want(t, 0)
	as("stranger", "snapshot", "save", dir+"/backup").want(t, 0)
	as("stranger", "auth", "grant", "billing", "--prefix", "orders/", "--no-password").want(t, 0)
	as("billing", "locks", "orders/").want(t, 0)
	as("billing", "locks", "bills/").want(t, 1, "permission denied", `the prefix "bills/"`)
	if got := as("billing", "history").want(t, 0).stdout; !strings.Contains(got, "under billing/ and orders/") {
		t.Errorf("got %q, want the history of the user's own prefixes", got)
	}

	t.Chdir(dir) // relative paths must work for a command that changes its directory
	locked := run(t, "lock", "--endpoints", client, "--cacert", "ca.pem", "--cert", "billing.pem", "--key", "billing.key",
		"--user", "billing", "orders/1", "--",
		"sh", "-c", `cd / && "$0" kv put orders/1 a 1 && echo $FENCELOCK_SEQUENCER`, program.Path()).want(t, 0)
	if !strings.HasPrefix(locked.stdout, "orders/1#") {
		t.Errorf("the command printed %q, want a sequencer of orders/1", locked.stdout)
	}
	as("root", "locks", "--cert", "billing.pem", "--key", "billing.key").want(t, 2, `belongs to the user "billing", not to "root"`)
	run(t, "lock", "--endpoints", client, "--tls-dir", ".", "--user", "billing", "orders/1", "--", "sh", "-c",
		`cd / && "$0" kv put orders/1 a 2 && test "$FENCELOCK_CLIENT_CERT" -ef "$1"`, program.Path(), dir+"/billing.pem").want(t, 0)

	joinAsPrinted(t, dir, run(t, "member", "add", clustertest.FreeAddress(t), "-o", "json", "--endpoints", client,
		"--cacert", dir+"/ca.pem", "--cert", dir+"/stranger.pem", "--key", dir+"/stranger.key").want(t, 0))
	for line := ""; !strings.Contains(line, "no majority"); { // the second of two members has stopped
		line, _ = server.AwaitLine(t, "")
	}

	for code, command := range map[int]string{1: "status", 125: "lock --try x"} {
		var r result
		why := client + ": it is running, but has no majority"
		for try := 0; try < 3 && !strings.Contains(r.stderr, why); try++ { // on a busy machine, the probe's one-second timeout can expire
			r = as("root", strings.Fields(command+" --request-timeout 1s")...)
		}
		r.want(t, code, why)
	}

	server.Stop(t, syscall.SIGTERM)
}

// onHost returns the arguments of a printed command, adapted to a host that keeps its certificates in tlsDir.
func onHost(command, tlsDir string) []string {
	return strings.Fields(strings.Replace(command, "/etc/fencelock/tls", tlsDir, 1))[1:]
}

// joinAsPrinted runs the command that "member add" printed, which includes everything
// needed for TLS and users except a directory.
func joinAsPrinted(t *testing.T, tlsDir string, added result) {
	t.Helper()
	var learner struct{ Command string }
	if err := json.Unmarshal([]byte(added.stdout), &learner); err != nil {
		t.Fatalf("%s: %v", added.stdout, err)
	}
	if strings.Contains(learner.Command, tlsDir) {
		t.Errorf("command %q, want none of the operator's paths in it", learner.Command)
	}

	args := onHost(learner.Command, tlsDir)
	joined := program.Start(t, append(args, "--listen-client", clustertest.FreeAddress(t), "--data-dir", t.TempDir())...)
	joined.AwaitLine(t, "ready ")
	joined.Stop(t, syscall.SIGTERM)
}
