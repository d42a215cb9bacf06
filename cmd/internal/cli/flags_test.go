package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// If the last value won, the first table would stay unprotected, or the first right in place, and nothing would say so.
func TestSecondValueIsRefused(t *testing.T) {
	t.Parallel()
	wantRefused(t, []invalidLine{
		{"sql postgresql --protect accounts --protect invoices", `--protect "invoices": the flag takes one value, and already has "accounts"`},
		{"auth revoke app --prefix a/ --prefix b/", `already has "a/"`},
		{"auth revoke app --prefix x/ --namespace a/ --namespace b/", `--namespace "b/": the flag takes one value`},
		{"--namespace a/ auth revoke app --prefix x/ --namespace b/", `already has "a/"`},
		{"auth grant app --prefix= --prefix b/", `already has ""`},
		{"auth grant app --all --read-only --read-only=false", `already has "true"`},
		{"snapshot restore f --token-floor 4 --token-floor 3", `already has "4"`},
		{"locks -o json --output yaml", `already has "json"`},
		{"locks --config a.yaml --config b.yaml", `already has "a.yaml"`},
	})
}

func TestEveryFlagUsesOrRefusesItsSecondValue(t *testing.T) {
	t.Parallel()
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			first, second := "11", "22"
			switch f.Value.Type() {
			case "bool":
				first, second = "true", "false"
			case "duration":
				first, second = "11s", "22s"
			}

			if err := f.Value.Set(first); err != nil {
				t.Errorf("%s --%s %s: %v", cmd.CommandPath(), f.Name, first, err)
			}
			err := f.Value.Set(second)
			if got := f.Value.String(); !strings.Contains(got, first) || strings.Contains(got, second) != (err == nil) {
				t.Errorf("%s --%s: got %q and the error %v, want both values, or the first and an error", cmd.CommandPath(), f.Name, got, err)
			}
		})
		for _, child := range cmd.Commands() {
			check(child)
		}
	}
	check(newRootCommand(new(app.App)))
}

func TestFlagsThatMayBeRepeated(t *testing.T) {
	t.Parallel()
	args := strings.Fields("config show -o json -o json --endpoints a:1 --endpoints b:2")
	if got := (clitest.Caller{}).Run(args...).Want(t, app.ExitOK).Stdout; !strings.Contains(got, `"a:1,b:2"`) {
		t.Errorf("got %s, want both endpoints", got)
	}
}

func TestCompletionAfterFlags(t *testing.T) {
	t.Parallel()
	r := clitest.Caller{}.Run("__complete", "lock", "--namespace", "a/", "--shared", "--wait", "5s", "--output", "")
	if got := strings.Fields(r.Stdout); !slices.Contains(got, "yaml") {
		t.Errorf("got the completions %q, want the formats; standard error: %s", got, r.Stderr)
	}
}
