package admin

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func createCerts(t *testing.T, args ...string) certFiles {
	t.Helper()
	r := clitest.Caller{}.Run(append([]string{"cert", "create", "-o", "json"}, args...)...).Want(t, app.ExitOK)
	var files certFiles
	if err := json.Unmarshal([]byte(r.Stdout), &files); err != nil {
		t.Fatalf("%q: %v", r.Stdout, err)
	}
	return files
}

func TestCertCreate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	peers := "a.example:2380,b.example:2380,[::1]:2380"

	files := createCerts(t, "--tls-dir", dir, "--peers", peers, "--client", "root,billing")
	if len(files.Files) != 11 {
		t.Fatalf("made %+v, want two CAs, two certificates for each of three members, two clients, a key pair", files)
	}
	for _, f := range files.Files {
		if info, err := os.Stat(f.Key); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("key %s: %v, %v; want mode 0600", f.Key, info, err)
		}
	}
	if want := "fencelock server --peers '" + peers + "' "; !strings.HasPrefix(files.Server, want) {
		t.Errorf("got the command %q, want it to begin with %q", files.Server, want)
	}

	again := createCerts(t, "--tls-dir", dir, "--peers", peers, "--client", "later")
	if again.Files[1].Kept != true || again.Files[4].Kept {
		t.Errorf("made again: %+v, want the members kept, and the client made", again.Files)
	}

	for flag, want := range map[string]string{
		"--jwt":       "Copy ca.pem, peer-ca.pem, jwt.key and",
		"--jwt=false": "Copy ca.pem, peer-ca.pem and",
	} {
		out := clitest.Caller{}.Run("cert", "create", "--tls-dir", dir, "--peers", peers, flag).Want(t, app.ExitOK).Stdout
		if !strings.Contains(out, want) {
			t.Errorf("%s: printed %q, want %q in it", flag, out, want)
		}
	}
}

// With the arguments from the installation guide, every command in the output is a line of that guide.
func TestCertCreateAgreesWithTheGuide(t *testing.T) {
	guide := strings.ReplaceAll(require.File(t, "../../../../docs/operations/install.md"), "\\\n  ", "")
	args := strings.Fields(regexp.MustCompile(`(?m)^fencelock cert create .*`).FindString(guide))[1:]

	t.Chdir(t.TempDir())
	out := clitest.Caller{}.Run(args...).Want(t, app.ExitOK).Stdout

	commands := regexp.MustCompile(`(?m)^(fencelock|export) .*\n`).FindAllString(out, -1)
	if len(commands) != 7 {
		t.Errorf("got %q, want the server, two variables, two grants, the console and a lock", commands)
	}
	for _, command := range commands {
		if !strings.Contains(guide, "\n"+command) {
			t.Errorf("got %q, want only commands that install.md has", command)
		}
	}
}

func TestCertCreateRefusals(t *testing.T) {
	dir := t.TempDir()
	for args, want := range map[string]string{
		"":                                   "nothing to create",
		"--client a/b":                       "want letters, digits",
		"--client .a":                        "does not begin with",
		"--client ca":                        "share the file ca.pem",
		"--client a,A":                       "share the file",
		"--client a --days 0":                "want a number, 1 to 3650",
		"--client a --days -1":               "want a number, 1 to 3650",
		"--client a --renew --force":         "give only one",
		"--client a --also b:1":              "without a port",
		"--peers a --client b":               "want a host and a port",
		"--client x --tls-dir /proc/nowhere": "create directory",
	} {
		full := append([]string{"cert", "create"}, strings.Fields(args)...)
		r := clitest.Caller{}.With("FENCELOCK_TLS_DIR=" + dir).Run(full...)
		if want != "" && (r.Code == app.ExitOK || !strings.Contains(r.Stderr, want)) {
			t.Errorf("%s: code %d, %q; want %q", args, r.Code, r.Stderr, want)
		}
	}
}

// Certificates alone restrict nobody, so the output also explains how to create users, and how to create
// root's certificate if it is missing.
func TestCertCreateNamesTheNextStep(t *testing.T) {
	dir := t.TempDir()
	out := clitest.Caller{}.Run("cert", "create", "--tls-dir", dir, "--client", "billing").Want(t, app.ExitOK).Stdout
	for _, want := range []string{
		"full access", "create --client root\n", "grant billing --prefix billing/ --no-password",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("printed %q, want %q in it", out, want)
		}
	}
}

// Turning authentication on would lock out the running clients that have no user.
func TestCertCreateLeavesAuthenticationAloneLater(t *testing.T) {
	dir := t.TempDir()
	createCerts(t, "--tls-dir", dir, "--client", "root,billing")
	got := createCerts(t, "--tls-dir", dir, "--client", "later").Auth
	if len(got) != 1 || !strings.HasPrefix(got[0], "fencelock auth grant later ") {
		t.Errorf("got %q, want only the new user's grant", got)
	}
}

// The printed commands name the members' endpoints, even in a later run without --peers.
func TestCertCreateNamesTheEndpoints(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct{ args, want string }{
		{"--peers [::1]:2380,a-1.example:2380", "'[::1]:2379,a-1.example:2379'"},
		{"", "'[::1]:2379,a-1.example:2379'"},
		{"--endpoints b.example:443", "b.example:443"},
	} {
		got := createCerts(t, append(strings.Fields(c.args), "--tls-dir", dir, "--client", "root")...).Exports[0]
		if got != "export FENCELOCK_CLIENT_ENDPOINTS="+c.want {
			t.Errorf("%q: got %q, want the endpoints %s", c.args, got, c.want)
		}
	}

	if got := createCerts(t, "--tls-dir", dir, "--peers", "a.example:2380,a.example:2390").Server; got != "" {
		t.Errorf("got %q, want no single command for members that share a host", got)
	}
}

// The advice for a user who is added later names that user's missing certificate, and not root's, which exists.
func TestCertificateForAnotherUser(t *testing.T) {
	dir, c := t.TempDir(), clitest.Caller{}
	c.Run("cert", "create", "--tls-dir", dir, "--client", "root").Want(t, app.ExitOK)

	if r := c.Run("status", "--tls-dir", dir, "--user", "oncall"); !strings.Contains(r.Stderr, "(oncall.pem and oncall.key) in "+dir) {
		t.Errorf("got %+v, want it to name the missing certificate", r)
	}

	out := c.Run("cert", "create", "--tls-dir", dir, "--client", "oncall").Want(t, app.ExitOK).Stdout
	if strings.Contains(out, "--client root") {
		t.Errorf("printed %q, want no advice to create root's certificate", out)
	}
}

// A renewal creates no directory, no CA and no key for logins, because the members have theirs.
func TestRenewalCreatesNothingNew(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	renew := []string{"cert", "create", "--tls-dir", dir, "--peers", "a:2380", "--renew"}
	clitest.Caller{}.Run(renew...).Want(t, app.ExitFailure, "nothing was renewed", "--tls-dir")
	if _, err := os.Stat(dir); err == nil {
		t.Errorf("got the directory %s, want none", dir)
	}

	createCerts(t, "--tls-dir", dir, "--peers", "a:2380", "--jwt=false")
	if out := (clitest.Caller{}).Run(renew...).Want(t, app.ExitOK).Stdout; strings.Contains(out, "jwt.key") {
		t.Errorf("printed %q, want no key for logins", out)
	}
}

// The cluster and its users exist, so the steps say only what to do with the files that have changed.
func TestStepsAfterAReplacement(t *testing.T) {
	const (
		members = "the member's own four files"
		clients = "each client's certificate and key"
		reload  = "without a restart"
		leak    = "stay valid"
		restart = "restart the members"
	)
	steps := []string{
		members, clients, reload, leak, restart,
		"new cluster", "Start the members", "Copy ca.pem", "export ", "auth grant", "fencelock console", // never wanted
	}

	dir := t.TempDir()
	createCerts(t, "--tls-dir", dir, "--peers", "a:2380,b:2380", "--client", "root,billing", "--jwt=false")
	for _, c := range []struct {
		args string
		want []string
	}{
		{"--force --peers a:2380,b:2380 --client root,billing", []string{members, clients, reload, leak}},
		{"--force --peers a:2380,a:2480", []string{members, reload, leak}},
		{"--force --client billing", []string{clients, reload, leak}},
		{"--force --jwt", []string{restart}},
		{"--force --peers a:2380 --jwt", []string{members, reload, leak, restart}},
		{"--renew --peers a:2380 --jwt", []string{members, reload, leak}}, // a renewal keeps jwt.key
	} {
		args := append(strings.Fields(c.args), "--tls-dir", dir)
		out := clitest.Caller{}.Run(append([]string{"cert", "create"}, args...)...).Want(t, app.ExitOK).Stdout
		for _, step := range steps {
			if got, want := strings.Contains(out, step), slices.Contains(c.want, step); got != want {
				t.Errorf("%s: got %q: %t, want %t, in\n%s", c.args, step, got, want, out)
			}
		}

		if got := createCerts(t, args...); got.Server != "" || len(got.Exports)+len(got.Auth)+len(got.Console) > 0 {
			t.Errorf("%s: got %+v in JSON, want no commands", c.args, got)
		}
	}
}
