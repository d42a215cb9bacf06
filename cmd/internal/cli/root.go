package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/config"
)

// Process has what the operating system provides to a command.
type Process struct {
	Args           []string // without the program's name
	Env            []string // in the format of os.Environ
	Stdin          io.Reader
	Stdout, Stderr io.Writer

	// RedirectLogs, if set, sends the logs that libraries keep for the whole process to a writer.
	// Commands that serve call it once, before they use those libraries.
	RedirectLogs func(io.Writer)
}

// Main runs a command line and returns its exit code. It is interrupted when ctx ends.
func Main(ctx context.Context, p Process) int {
	a := &app{Process: p}
	root := newRootCommand(a)
	root.SetArgs(append([]string{}, p.Args...)) // with nil, cobra would use os.Args
	root.SetIn(p.Stdin)
	root.SetOut(p.Stdout)
	root.SetErr(p.Stderr)
	cmd, err := root.ExecuteContextC(ctx)
	a.printError(err)
	a.note(a.whyNoAnswer(ctx, err)...)
	if a.logs != nil {
		_ = a.logs.Flush() // there is nowhere to report that it failed
	}
	return codeOf(cmd, err)
}

func (a *app) printError(err error) {
	var own *exitError
	if err == nil || (errors.As(err, &own) && own.err == nil) {
		return
	}
	for line := range strings.Lines(err.Error()) {
		a.note(strings.TrimSuffix(line, "\n"))
	}
}

// note prints notes to standard error, one per line.
func (a *app) note(notes ...string) {
	for _, note := range notes {
		if note != "" {
			fmt.Fprintf(a.Stderr, "%s %s\n", a.screen(a.Stderr).paint(red, "fencelock:"), note)
		}
	}
}

func newRootCommand(a *app) *cobra.Command {
	root := &cobra.Command{
		Use:   "fencelock",
		Short: "A distributed lock service with fencing tokens",
		Long: `A distributed lock service with fencing tokens.

A process that pauses for longer than its lock lasts still believes that it holds the
lock when it wakes up, and overwrites the next holder's work. fencelock gives every
holder a higher token than the last, and its store refuses lower ones.

  fencelock demo                    see it happen, on a real cluster
  fencelock server                  start a single node
  fencelock lock NAME -- COMMAND    run a command while holding a lock`,
		Args:              noSuchCommand,
		RunE:              func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		SilenceErrors:     true,
		SilenceUsage:      true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.SetFlagErrorFunc(explainFlag)
	root.PersistentFlags().StringVar(&a.file, "config", "", "configuration file in YAML (also "+config.FileVariable+")")
	config.AddFlags(root.PersistentFlags(), config.GlobalKeys()...)
	for _, group := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Locks and records:", []*cobra.Command{newLockCommand(a), newAcquireCommand(a), newRenewCommand(a), newReleaseCommand(a),
			newSemaphoreCommand(a), newBreakCommand(a), newCheckCommand(a), newKVCommand(a)}},
		{"Observation:", []*cobra.Command{newLocksCommand(a), newInspectCommand(a), newWatchCommand(a), newTopCommand(a), newConsoleCommand(a)}},
		{"Clusters:", []*cobra.Command{newServerCommand(a), newGatewayCommand(a), newStatusCommand(a), newMemberCommand(a), newSnapshotCommand(a),
			newStoreCommand(a), newDefragCommand(a), newAlarmCommand(a), newAuthCommand(a), newCertCommand(a)}},
	} {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range group.commands {
			cmd.GroupID = group.title
		}
		root.AddCommand(group.commands...)
	}
	root.AddCommand(newDemoCommand(a), newConfigCommand(a), newCompletionCommand(a), newVersionCommand(a),
		newHealthCommand(a), newGateCommand(), newKeeperCommand(a)) // the last three are hidden
	addCompletions(a, root)
	return root
}
