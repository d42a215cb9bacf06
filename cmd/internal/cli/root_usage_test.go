package cli

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// invalidLine is a command line that is refused, and a part of the error message.
type invalidLine struct {
	args string // separated by single spaces
	want string
}

// wantRefused checks that each command line is refused with exit code 2 and the reason, and
// without a request: there is no cluster that could answer.
func wantRefused(t *testing.T, lines []invalidLine) {
	t.Helper()
	c := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1h")
	for _, line := range lines {
		r := c.Run(strings.Split(line.args, " ")...).Want(t, app.ExitUsage, "fencelock: ", line.want)
		if r.Stdout != "" || t.Failed() {
			t.Fatalf("%q: standard output %q", line.args, r.Stdout)
		}
	}
}

func TestWrongUsage(t *testing.T) {
	wantRefused(t, []invalidLine{
		{"a", `no command "a"; see`},
		{"nonsense", `no command "nonsense"; see "fencelock --help"`},
		{"statsu", `did you mean "status"?`},
		{"--nonsense", `unknown flag: --nonsense; see "fencelock --help"`},
		{"locks --prefix", `locks: unknown flag: --prefix; see "fencelock locks --help"`},
		{"--status", `unknown flag: --status; did you mean "fencelock status"?`},
		{"member remvoe", `did you mean "remove"?`},
		{"store purge --yes=maybe", `store purge: --yes "maybe": must be true or false; see "fencelock store purge --help"`},
		{"cert create --client a --days soon", `--days "soon": want a number, 1 to 3650; see`},
		{"cert create --client a/b", `client "a/b": want letters`},
		{"cert create --client a --tls-dir ", "its name is empty"},
		{"member add a:1 --wait soon", `--wait "soon": want a number with a unit`},
		{"member add a:1 --wait -1s", `--wait "-1s": must not be negative`},
		{"demo --html /", "--html /: it is a directory"},
		{"demo --html .", "--html .: it is a directory"},
		{"locks /", `invalid name: prefix "/": a segment between "/" is empty`},
		{"locks a//", "invalid name"},
		{"snapshot restore f --token-floor now", `--token-floor "now": want a whole number; see`},
		{"version x", `version: want no arguments, got 1 argument; see "fencelock version --help"`},
		{"server x", "want no arguments"},
		{"locks a b", `locks: want at most PREFIX, got 2 arguments; see "fencelock locks --help"`},
	})
}

func TestWrongUsageOfRecords(t *testing.T) {
	t.Parallel()
	wantRefused(t, []invalidLine{
		{"kv", "kv: want one of commit, del, get, import, list, put"},
		{"kv pot g k v", `did you mean "put"?`},
		{"kv put g k", "kv put: want GUARD, KEY and VALUE, got 2 arguments"},
		{"kv put g k -5", "an argument that begins with - goes after --"},
		{"kv get g", "kv get: want GUARD and KEY"},
		{"kv get g k", `no sequencer; run it under "fencelock lock g -- COMMAND", or pass --sequencer; to read without one, pass --peek`},
		{"kv get g k --sequencer g", "malformed"},
		{"kv get g k --sequencer g#0", "malformed"},
		{"kv get g k --sequencer g#-1", "malformed"},
		{"kv get g k --sequencer g#99999999999999999999", "malformed"},
		{"kv get g k --peek --sequencer g#1", "give either --peek or --sequencer"},
		{"kv put g k v --peek", "unknown flag: --peek"},
		{"kv get a//b k --peek", `a segment between "/" is empty`},
		{"kv get .. k --peek", `the segment ".." is not allowed`},
		{"kv get a#b k --peek", `"#" is not allowed`},
		{"kv get " + strings.Repeat("x", 300) + " k --peek", "it has 300 bytes"},
		{"kv get g  --peek", "key is empty"},
		{"kv list g/", "pass --peek"},
		{"kv list", "pass --peek"},
		{"kv list g/ --peek --sequencer g/a#1", "no --sequencer"},
		{"kv list / --peek", `a segment between "/" is empty`},
		{"kv list g " + strings.Repeat("k", 1025) + " --peek", "1025 bytes"},
		{"check x", "malformed"},
		{"check", "check: want SEQUENCER, got 0 arguments"},
		{"check a//b#7", `a segment between "/" is empty`},
	})
}

func TestWrongSettings(t *testing.T) {
	t.Parallel()
	wantRefused(t, []invalidLine{
		{"locks --endpoints nowhere", "want a host and a port"},
		{"locks --request-timeout -1", "want a number with a unit"},
		{"locks --request-timeout 0s", "want at least 1ms"},
		{"locks --namespace a/../b", "invalid name"},
		{"locks -o xml", "want one of table, json, yaml"},
		{"locks --user u", "set FENCELOCK_CLIENT_PASSWORD"},
		{"locks --user u:p", "the password does not belong on a command line"},
		{"locks --cert x", "--cert and --key must be given together"},
		{"locks --cacert /none", "read CA"},
		{"locks --config /none.yaml", "/none.yaml: no such file"},
		{"locks --config ", "the file name is empty"},
		{"server --cert x", "--cert is for commands that connect to members; a member has --client-cert, and --peer-cert"},
		{"server --endpoints a:1", "--endpoints is for commands that connect to members"},
		{"server --client-cert x", "must be given together (--client-cert, --client-key)"},
		{"server --peers 127.0.0.1:1,127.0.0.1:2", "pass --name"},
		{"server --heartbeat 0", "--heartbeat"},
		{"server --heartbeat 300ms", "between 5 heartbeats"},
		{"server --quota none", "want a number of bytes"},
	})
}

// An invalid setting in the environment is refused by all commands.
func TestBadEnvironment(t *testing.T) {
	for _, args := range []string{"locks", "status", "check g#1", "kv get g k --peek", "server", "version"} {
		r := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_TTL=1ms").Run(strings.Fields(args)...)
		r.Want(t, app.ExitUsage, "FENCELOCK_CLIENT_TTL", "1ms", "want at least 1s")
	}
}

// The variables that Kubernetes and fencelock itself set have no effect.
func TestForeignEnvironment(t *testing.T) {
	clitest.Caller{}.With("FENCELOCK_PORT=tcp://10.0.0.1:2379", "FENCELOCK_LOCK=x", "FENCELOCK_TOKEN=y", "FENCELOCK_SEQUENCER=z").
		Run("version").Want(t, app.ExitOK)
}

// Without a cluster, each command ends in time and names the endpoints it has tried.
func TestNoCluster(t *testing.T) {
	t.Parallel()
	const timeout = 300 * time.Millisecond
	endpoint := clitest.DeadEndpoint
	for _, args := range []string{
		"locks", "status", "check g#1",
		"kv get g k --peek", "kv list g --peek", "kv get g k --sequencer g#1",
		"kv put g k v --sequencer g#1", "kv del g k --sequencer g#1", "kv list g --sequencer g#1",
	} {
		start := time.Now()
		r := clitest.At(endpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m").Run(append(strings.Fields(args), "--request-timeout",
			timeout.String())...)
		r.Want(t, app.ExitFailure, "fencelock: ", endpoint, "cluster unavailable")
		if took := time.Since(start); took < timeout/2 || took > clitest.Timeout/2 {
			t.Errorf("%s: took %v, want about %v", args, took, timeout)
		}
	}
}

// A signal ends a command before its timeout.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"locks", "status", "check g#1", "kv get g k --peek", "kv put g k v --sequencer g#1"} {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		c := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1h")
		c.RunContext(ctx, strings.Fields(args)...).Want(t, app.ExitFailure)
		cancel()
	}
}

func TestHelp(t *testing.T) {
	for _, args := range []string{"", "--help", "help", "help kv put", "kv get -h", "server --help"} {
		if r := (clitest.Caller{}).Run(strings.Fields(args)...).Want(t, app.ExitOK); !strings.Contains(r.Stdout, "Usage:") {
			t.Errorf("%q prints %q, want the usage", args, r.Stdout)
		}
	}
}

func TestCompletionScripts(t *testing.T) {
	for shell, part := range map[string]string{"bash": "complete -o default", "zsh": "#compdef fencelock",
		"fish": "complete -c fencelock"} {
		r := clitest.Caller{}.Run("completion", shell).Want(t, app.ExitOK)
		if !strings.Contains(r.Stdout, part) {
			t.Errorf("%s: no %q", shell, part)
		}
		if shell == "bash" {
			check := exec.CommandContext(clitest.Context(t), "bash", "-n")
			check.Stdin = strings.NewReader(r.Stdout)
			if out, err := check.CombinedOutput(); err != nil {
				t.Errorf("bash -n: %v: %s", err, out)
			}
		}
	}

	clitest.Caller{}.Run("completion", "tcsh").Want(t, app.ExitUsage, "want one of bash, zsh, fish")
}

func TestCompletion(t *testing.T) {
	for typed, want := range map[string]string{
		"locks -o ":           "table json yaml",
		"server --log-level ": "debug info warn error",
		"server --defrag ":    "off",
		"completion ":         "bash zsh fish",
		"config ":             "show validate",

		"sql --protect a --colu": "--column", // cobra sets the earlier flags twice
	} {
		var words []string
		for line := range strings.Lines(clitest.Caller{}.Run(strings.Split("__complete "+typed, " ")...).Stdout) {
			words = append(words, strings.Fields(line)[0]) // a description may follow
		}
		if got := strings.Join(words, " "); got != want+" :4" { // ":4" means that files are not offered
			t.Errorf("%q: got %q, want %q and no files", typed, got, want)
		}
	}
}
