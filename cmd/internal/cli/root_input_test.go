package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// pflag's own types know no days, and read 010 as 8.
func TestEveryFlagUsesOurParsers(t *testing.T) {
	t.Parallel()
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			text := "010"
			switch kind := f.Value.Type(); {
			case kind == "duration":
				text = "10d"
			case kind != "number" && !strings.Contains(kind, "int"):
				return
			}
			if err := f.Value.Set(text); err != nil || f.Value.String() == "8" {
				t.Errorf("%s --%s %s: got %s, %v", cmd.CommandPath(), f.Name, text, f.Value, err)
			}
		})
		for _, child := range cmd.Commands() {
			check(child)
		}
	}
	check(newRootCommand(new(app.App)))
}

func TestTypedAndPipedInput(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	c := clitest.At(clustertest.Start(t, 1).Endpoints()...)
	piped := func(stdin, args string) clitest.Result {
		caller := c
		caller.Stdin = stdin
		return caller.Run(strings.Fields(args)...)
	}
	run := func(args string) clitest.Result { return piped("", args) }
	contains := func(r clitest.Result, want string) {
		t.Helper()
		if !strings.Contains(r.Stdout, want) {
			t.Errorf("got %q and %q, want %q in the output", r.Stdout, r.Stderr, want)
		}
	}

	held := strings.TrimSpace(run("acquire a --ttl 2d --reason test").Stdout)
	c = c.With("FENCELOCK_SEQUENCER=" + held)
	contains(run("renew "+held+" --ttl 1d12h -o json"), "129600")
	c.Run("once", "job", "--zone", "UTC", "--cron", "0 9, 17 * * *", "--", "true").Want(t, 125, "next to a comma")

	for encoding, saved := range windows.Encodings("Zoë\n") {
		piped(saved, "kv put a put -").Want(t, app.ExitOK)
		piped(saved, "kv commit put a other x put a commit -").Want(t, app.ExitOK)
		run("kv get a put").Prints(t, saved)
		run("kv get a commit").Prints(t, saved)

		piped(windows.Encodings("LQ==\n")[encoding], "kv commit --base64 put a dash -").Want(t, app.ExitOK)
		run("kv get a dash").Prints(t, "-")

		contains(piped(windows.Encodings("client:\n  owner: Zoë\n")[encoding], "config show --config -"), "Zoë")
		piped(windows.Encodings("client:\n  ttl: 15\n")[encoding], "config validate -").Want(t, app.ExitFailure, "client.ttl")
		contains(piped(windows.Encodings("users:\n- name: Zoë\n")[encoding], "auth apply - --dry-run"), "Zoë")
	}

	piped("x", "kv commit put a dash - put a other -").Want(t, app.ExitUsage, "only once")
	piped("output: json", "kv put a dash - --config -").Want(t, app.ExitUsage, "only once")
	piped("a.b.c", "kv commit --jwt-file - put a dash -").Want(t, app.ExitUsage, "only once")
	run("kv get a dash").Prints(t, "-")

	run("snapshot save ~/s.db").Want(t, app.ExitOK)
	run("snapshot verify ~/s.db").Want(t, app.ExitOK)
	contains(piped(require.File(t, filepath.Join(home, "s.db")), "snapshot verify -"), "standard input")
	piped("cut", "snapshot verify -").Want(t, app.ExitFailure)
	contains(run("snapshot restore ~/s.db --data-dir=~/fl --token-floor 04000000000000000"), "--token-floor 4000000000000000")
	require.Must(os.Stat(filepath.Join(home, "fl", "origin.db")))(t)

	for _, list := range []string{"[a/ b/]", `["a/,b/"]`, "\n  - a/\n    b/"} {
		piped("users:\n- name: u\n  prefixes: "+list, "auth apply -").Want(t, app.ExitUsage, "looks like several")
	}
	run("auth grant u --no-password --prefix a/,b/").Want(t, app.ExitUsage, "looks like several")
	contains(piped("users: [{name: u, prefixes: [Sales Team/]}]", "auth apply - --dry-run"), "Sales Team/")

	piped("s\x00e\x00", "auth user add root").Want(t, app.ExitUsage, "not UTF-8")
	piped(windows.Encodings("sécret\n")["UTF-16LE"], "auth user add root").Want(t, app.ExitOK)
	run("auth enable").Want(t, app.ExitOK)
	c.With("FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=sécret").Run("auth", "list").Want(t, app.ExitOK)
}
