//go:build unix

package cli

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestTableFitsTheTerminal(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	name := "a/very/long/" + strings.Repeat("name/", 20) + "of/a/lock"
	clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), name)

	seen, _ := clitest.OnTerminal(t, cluster.Endpoint(0), "", nil, "locks")
	if !strings.HasPrefix(seen, output.Bold+"NAME ") || !strings.Contains(seen, "\n"+name+"\n") {
		t.Errorf("on the screen %q, want a bold header and the whole name on a line of its own", seen)
	}

	for _, env := range []string{"NO_COLOR=1", "TERM=dumb"} {
		if seen, _ := clitest.OnTerminal(t, cluster.Endpoint(0), "", []string{env}, "locks"); strings.Contains(seen, "\x1b") {
			t.Errorf("with %s: %q, want no colors", env, seen)
		}
	}

	out := clitest.At(cluster.Endpoint(0)).Run("locks").Want(t, app.ExitOK).Stdout
	if !strings.Contains(out, name) || strings.Contains(out, "\x1b") {
		t.Errorf("in a pipe: %q, want the whole name and no colors", out)
	}
}

func TestErrorOnATerminal(t *testing.T) {
	seen, code := clitest.OnTerminal(t, "127.0.0.1:1", "", nil, "locks", "a//b")
	if code != app.ExitUsage || !strings.HasPrefix(seen, output.Red+"fencelock:"+output.Plain+" ") {
		t.Errorf("exit code %d, on the screen %q, want 2 and a red name", code, seen)
	}
}

// wantScreen runs a command on a terminal with 80 columns. It checks that each part appears unbroken, and that
// only lines with a single word or a command are left for the terminal to wrap.
func wantScreen(t *testing.T, endpoint, args string, parts ...string) string {
	t.Helper()
	env := []string{"NO_COLOR=1", "FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s"}
	seen, _ := clitest.OnTerminal(t, endpoint, "", env, strings.Fields(args)...)

	for _, part := range parts {
		if !strings.Contains(seen, part) {
			t.Errorf("%s: on the screen\n%s\nwant it to contain %q", args, seen, part)
		}
	}

	for line := range strings.SplitSeq(seen, "\n") {
		unbreakable := !strings.Contains(line, " ") || strings.HasPrefix(line, "fencelock ")
		if (utf8.RuneCountInString(line) > 80 && !unbreakable) || strings.Contains(line, "…") {
			t.Errorf("%s: line %q, want at most 80 columns and nothing cut", args, line)
		}
	}
	return seen
}

// Tables stay complete with the 16-digit tokens of a real cluster, and with long names and owners.
func TestNothingIsCutAt80Columns(t *testing.T) {
	t.Parallel()
	members := clustertest.StartConfig(t, clustertest.Config{
		Members: 1,
		Edit:    func(_ int, cfg *cluster.Config) { cfg.TokenFloor = 1798261090000000 },
	})
	endpoint := members.Endpoint(0)

	const (
		name  = "terraform/production/eu-central-1/networking"
		owner = "ci-runner-7f9c6d5b8-x2k4q.eu-central-1.compute.internal:4711"
	)
	c, err := client.New(client.Config{Endpoints: []string{endpoint}, Owner: owner, TTL: time.Hour})
	require.NoError(t, err)
	defer c.Close()
	token := clitest.Lock(t, c, name).Token().String()
	_, err = c.Semaphore("uploads", 2).Acquire(clitest.Context(t), client.Options{})
	require.NoError(t, err)
	if len(token) != 16 {
		t.Fatalf("got the token %s, want 16 digits", token)
	}

	wantScreen(t, endpoint, "locks", name, token, owner, "uploads")
	wantScreen(t, endpoint, "inspect "+name, name, token, owner)
	wantScreen(t, endpoint, "semaphore uploads", owner)
	wantScreen(t, endpoint, "lock --try "+name+" -- true", name, token, owner)
	wantScreen(t, endpoint, "status", "17982610900000", "no room for ")
	wantScreen(t, endpoint, "config show", endpoint)

	// If a row has no room for both, the age stays and the token goes.
	pod, err := client.New(client.Config{Endpoints: []string{endpoint}, Owner: "billing-7f9c6d5b8-x2k4q:4711"})
	require.NoError(t, err)
	defer pod.Close()
	clitest.Lock(t, pod, "invoices/2027/01")
	wantScreen(t, endpoint, "locks invoices/", "s ago", "no room for TOKEN")
}

// Only examples may be wider than the screen, since they must work when pasted.
func TestHelpFitsTwoScreens(t *testing.T) {
	const columns, screenRows = 80, 40
	visit(newRootCommand(&app.App{}), func(cmd *cobra.Command) {
		args := append(strings.Fields(cmd.CommandPath())[1:], "--help")
		help := clitest.Caller{}.Run(args...).Want(t, app.ExitOK).Stdout

		rows := 0
		for line := range strings.SplitSeq(strings.TrimSpace(help), "\n") {
			width := utf8.RuneCountInString(line)
			rows += 1 + max(width-1, 0)/columns
			if example := strings.HasPrefix(line, " ") && strings.Contains(line, "fencelock "); width > columns && !example {
				t.Errorf("%s: line %q, want at most %d columns", cmd.CommandPath(), line, columns)
			}
		}
		if rows > 2*screenRows {
			t.Errorf("%s: the help takes %d rows, want at most %d", cmd.CommandPath(), rows, 2*screenRows)
		}
	})
}

// Every command that takes an argument or a flag of its own shows an example, right after a short summary.
func TestHelpBeginsWithExamples(t *testing.T) {
	visit(newRootCommand(&app.App{}), func(cmd *cobra.Command) {
		if cmd.Use == cmd.Name() && !cmd.HasAvailableLocalFlags() {
			return
		}
		summary, _, found := strings.Cut(overview(cmd), "\n\nExamples:\n")
		if lines := strings.Count(summary, "\n") + 1; !found || lines > 5 {
			t.Errorf("%s: the help begins with\n%s\nwant at most 5 lines, and then examples", cmd.CommandPath(), summary)
		}
	})
}
