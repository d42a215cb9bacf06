package app

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// guesses are verbs that other tools have, or that one would expect, and the commands that do their work here.
var guesses = []struct {
	parent string // the path of the command before the verb, without the program's name
	verbs  string
	advice string
}{
	{"", "unlock free steal force-unlock", `to give up a lock from "fencelock acquire", use "fencelock release"; ` +
		`to take a lock away from its holder, use "fencelock break"`},
	{"", "list ls ps semaphores", `did you mean "fencelock locks"?`},
	{"", "show describe info waiters", `did you mean "fencelock inspect"?`},
	{"", "get put set del", `for records, use "fencelock kv"; to see who holds a lock, use "fencelock inspect"`},
	{"", "members cluster endpoint", `did you mean "fencelock status"?`},
	{"", "user users role", `did you mean "fencelock auth"?`},
	{"", "backup restore", `did you mean "fencelock snapshot"?`},
	{"member", "list ls show status", `to list the members, use "fencelock status"`},
	{"member", "delete del rm", `did you mean "fencelock member remove"?`},
	{"auth", "ls show status users", `did you mean "fencelock auth list"?`},
	{"auth user", "list ls show get", `did you mean "fencelock auth list"?`},
	{"store", "list ls show status", `did you mean "fencelock store usage"?`},
	{"snapshot", "status show info", `did you mean "fencelock snapshot verify"?`},
	{"alarm", "ls show status", `did you mean "fencelock alarm list"?`},
	{"alarm", "disarm", `did you mean "fencelock alarm clear"?`},
	{"kv", "ls", `did you mean "fencelock kv list"?`},
	{"kv", "export dump", `did you mean "fencelock kv list --peek -o json"?`},
	{"kv", "load restore", `did you mean "fencelock kv import"?`},
	{"kv", "set", `did you mean "fencelock kv put"?`},
	{"kv", "delete remove rm", `did you mean "fencelock kv del"?`},
}

// adviceForVerb says which command to use in place of a subcommand that cmd lacks. It returns "" if none is known.
func adviceForVerb(cmd *cobra.Command, verb string) string {
	parent := strings.Join(strings.Fields(cmd.CommandPath())[1:], " ")
	for _, g := range guesses {
		if g.parent == parent && slices.Contains(strings.Fields(g.verbs), verb) {
			return g.advice
		}
	}
	return ""
}

// WarnOfVerb returns the PreRun function of a command whose first argument is a name or a prefix. It prints a note if
// that argument looks like a subcommand, as in "locks list". The command still runs, because the name is valid.
func (a *App) WarnOfVerb(advice string) func(*cobra.Command, []string) {
	return func(cmd *cobra.Command, args []string) {
		if len(args) == 1 && slices.Contains([]string{"list", "ls", "show", "status"}, args[0]) {
			a.Note(CommandName(cmd) + `: "` + args[0] + `" is read as a name, not as a command; ` + advice)
		}
	}
}
