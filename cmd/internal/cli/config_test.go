//go:build unix

package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// writeConfig writes a configuration file and returns its path.
func writeConfig(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fencelock.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestConfigShow(t *testing.T) {
	path := writeConfig(t, "client:\n  ttl: 7s\n  user: u\n  password: opensesame\n")
	c := clitest.Caller{}.With("FENCELOCK_SERVER_QUOTA=3GiB", "FENCELOCK_CONFIG="+path)

	r := c.Run("config", "show", "--namespace", "n/", "-o", "json").Want(t, app.ExitOK)
	var list []map[string]string
	if err := json.Unmarshal([]byte(r.Stdout), &list); err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, s := range list {
		got[s["key"]] = strings.Join([]string{s["value"], s["origin"], s["from"], s["variable"], s["flag"]}, " ")
	}

	for key, want := range map[string]string{
		"client.namespace":       "n/ flag --namespace FENCELOCK_CLIENT_NAMESPACE --namespace",
		"server.quota":           "3GiB environment FENCELOCK_SERVER_QUOTA FENCELOCK_SERVER_QUOTA --quota",
		"client.ttl":             "7s file " + path + " FENCELOCK_CLIENT_TTL --ttl",
		"client.request-timeout": "5s default  FENCELOCK_CLIENT_REQUEST_TIMEOUT --request-timeout",
		"client.password":        "(hidden) file " + path + " FENCELOCK_CLIENT_PASSWORD ",
	} {
		if got[key] != want {
			t.Errorf("%s: %q, want %q", key, got[key], want)
		}
	}

	for _, format := range []string{"table", "yaml", "json"} {
		r := c.Run("config", "show", "-o", format).Want(t, app.ExitOK)
		if strings.Contains(r.Stdout, "opensesame") || !strings.Contains(r.Stdout, path) {
			t.Errorf("-o %s prints %s, want no password, and the file", format, r.Stdout)
		}
	}

	c.With("FENCELOCK_CLIENT_TTL=1ms").Run("config", "show").Want(t, app.ExitUsage, "FENCELOCK_CLIENT_TTL", "want at least 1s")
}

func TestConfigValidate(t *testing.T) {
	good, bad := writeConfig(t, "client:\n  ttl: 7s\n"), writeConfig(t, "client:\n  ttl: 1ms\n\n  colour: red\n")
	c := clitest.Caller{}
	c.Run("config", "validate", good).Want(t, app.ExitOK).Prints(t, good+" is valid\n")
	c.Run("config", "validate").Want(t, app.ExitOK).Prints(t, "no configuration file; the variables and flags are valid\n")

	for _, r := range []clitest.Result{
		c.Run("config", "validate", bad), c.Run("config", "validate", "--config", bad),
		c.With("FENCELOCK_CONFIG="+bad).Run("config", "validate"),
		c.With("FENCELOCK_CLIENT_TTL=9s").Run("config", "validate", bad), // the environment does not make the file valid
	} {
		r.Want(t, app.ExitFailure, "fencelock: "+bad+`: client.ttl "1ms"`, "fencelock: "+bad+": unknown key client.colour").Prints(t, "")
	}

	r := c.Run("config", "validate", bad, "-o", "json")
	var got validity
	err := json.Unmarshal([]byte(r.Stdout), &got)
	if err != nil || got.File != bad || got.Valid || len(got.Errors) != 2 || r.Code != app.ExitFailure || r.Stderr != "" {
		t.Errorf("%+v, %v; exit code %d, standard error %q; want two errors and 1", got, err, r.Code, r.Stderr)
	}

	c.Run("config", "validate", good+".none").Want(t, app.ExitFailure, "no such file")
	tab := writeConfig(t, "client:\n\tttl: 7s\n")
	c.Run("config", "validate", tab).Want(t, app.ExitFailure, tab, "line 2: found character")
	twice := writeConfig(t, "client:\n  ttl: 7s\n  ttl: 8s\n")
	c.Run("config", "validate", twice).Want(t, app.ExitFailure, twice, `line 3: mapping key "ttl" already defined`)
	c.Run("config", "validate", writeConfig(t, "client: {cert: x}\n")).Want(t, app.ExitFailure, "--cert and --key must be given together")
	c.With("FENCELOCK_CLIENT_KEY=/none", "FENCELOCK_CLIENT_CERT=/none").Run("config", "validate", good).Want(t, app.ExitFailure, "/none")

	c.Run("config", "validate", "a", "b").Want(t, app.ExitUsage, "an optional FILE")
	c.Run("config").Want(t, app.ExitUsage, "want one of show, validate")
}

func TestConfigValidateOfAMembersFiles(t *testing.T) {
	c, dir := clitest.Caller{}, t.TempDir()
	c.Run("cert", "create", "--peers", "127.0.0.1:2380", "--tls-dir", dir).Want(t, app.ExitOK)
	if r := c.Run("config", "validate", "--tls-dir", dir); r.Code != app.ExitOK || r.Stderr != "" {
		t.Errorf("exit code %d, standard error %q; want 0 and nothing", r.Code, r.Stderr)
	}

	ca := filepath.Join(dir, "peer-ca.pem")
	require.NoError(t, os.WriteFile(ca, []byte("\ufeff"+require.File(t, ca)), 0o600))
	c.Run("config", "validate", "--tls-dir", dir).Want(t, app.ExitFailure, ca+": a byte order mark")

	require.NoError(t, os.Remove(ca))
	c.Run("config", "validate", "--tls-dir", dir).Want(t, app.ExitOK, "warning: not checked: ", ca)

	none := filepath.Join(dir, "none")
	c.Run("config", "validate", "--tls-dir", none, "--cacert", filepath.Join(dir, "ca.pem"), "--jwt-file", none).
		Want(t, app.ExitOK, "warning: not checked: find a member's files in "+none)
}

// A configuration can be read from a pipe, as with <(…). If nothing is written to the
// pipe, a signal still ends the command.
func TestConfigurationThroughAPipe(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "config.yaml")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{{"locks"}, {"watch"}, {"server"}, {"kv", "get", "g", "k", "--peek"}, {"lock", "x", "--", "true"}} {
		for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
			p := clitest.Start(t, clitest.DeadEndpoint, append([]string{"--config", fifo}, args...)...)
			closeFifo := awaitOpen(t, fifo)
			if err := p.Cmd.Process.Signal(s); err != nil {
				t.Fatal(err)
			}

			began := time.Now()
			_, _ = p.Stdout.ReadString('\n')
			_ = p.Cmd.Wait()
			closeFifo()
			if p.Cmd.ProcessState.Success() || time.Since(began) > 10*time.Second {
				t.Errorf("%v: %v after %v, want it to end at once", args, p.Cmd.ProcessState, time.Since(began))
			}
		}
	}

	p := clitest.Start(t, clitest.DeadEndpoint, "--config", fifo, "version")
	if err := os.WriteFile(fifo, []byte("output: json\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := p.Line(); got != "{" {
		t.Errorf("printed %q, want JSON as the configuration says", got)
	}
	p.Wait(app.ExitOK)
}

// awaitOpen waits until a process has opened the pipe for reading: only then can the
// other end be opened without blocking.
func awaitOpen(t *testing.T, fifo string) (closeFifo func()) {
	t.Helper()
	ticker := time.NewTicker(5 * time.Millisecond)
	defer ticker.Stop()

	for end := time.Now().Add(clitest.Timeout); ; <-ticker.C {
		fd, err := syscall.Open(fifo, syscall.O_WRONLY|syscall.O_NONBLOCK, 0)
		if err == nil {
			return func() { syscall.Close(fd) } // closing it earlier would end the file
		}
		if time.Now().After(end) {
			t.Fatalf("nobody opens %s: %v", fifo, err)
		}
	}
}

func TestShortElectionTimeoutIsRefused(t *testing.T) {
	const advice = "stop all members"
	c := clitest.Caller{}.With("FENCELOCK_SERVER_DATA_DIR=" + t.TempDir())
	file := writeConfig(t, "server: {election: 999ms}")

	c.Run("server", "--heartbeat", "2ms", "--election", "20ms").Want(t, app.ExitUsage, advice)
	c.Run("server", "--election", "500ms", "--join", clitest.DeadEndpoint).Want(t, app.ExitUsage, advice)
	c.With("FENCELOCK_SERVER_ELECTION=0.5s").Run("server").Want(t, app.ExitUsage, advice)
	c.Run("server", "--config", file).Want(t, app.ExitUsage, advice)
	c.Run("config", "validate", file).Want(t, app.ExitFailure, advice)
}

func TestMisspelledVariablesAreReported(t *testing.T) {
	c := clitest.Caller{}.With(
		"FENCELOCK_SERVER_QOUTA=secret",
		"FENCELOCK_SERVER_CLIENT_PORT=2379",
		"FENCELOCK_TLSDIR=secret",
		"FENCELOCK_SERVER_EMPTY=",
		"FENCELOCK_HTTP=a:2382",
		"FENCELOCK_PORT=tcp://10.0.0.1:2379",
		"FENCELOCK_SERVER_CLIENT_KEY=k", // valid, but ends each command, because the certificate is missing

		// Kubernetes sets these for the Services fencelock-server and fencelock-server-peers.
		"FENCELOCK_SERVER_SERVICE_HOST=10.0.0.1",
		"FENCELOCK_SERVER_SERVICE_PORT=2379",
		"FENCELOCK_SERVER_SERVICE_PORT_CLIENT=2379",
		"FENCELOCK_SERVER_PORT=tcp://10.0.0.1:2379",
		"FENCELOCK_SERVER_PORT_2379_TCP=tcp://10.0.0.1:2379",
		"FENCELOCK_SERVER_PEERS_PORT=udp://10.0.0.2:2380",
		"FENCELOCK_SERVER_PEERS_PORT_2380_UDP_ADDR=10.0.0.2",
	)

	for _, command := range []string{"server", "gateway", "config validate", "version"} {
		got := c.Run(strings.Fields(command)...).Stderr
		named := strings.Contains(got, "FENCELOCK_SERVER_QOUTA") && strings.Contains(got, "FENCELOCK_SERVER_CLIENT_PORT")
		if !named || strings.Count(got, "unknown variable") != 3 || strings.Contains(got, "secret") {
			t.Errorf("%s: got %q, want warnings about the first three variables only, without their values", command, got)
		}
	}
}
