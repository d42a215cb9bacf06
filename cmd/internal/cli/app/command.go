package app

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
)

// Action is the function that cobra calls to run a command.
type Action = func(cmd *cobra.Command, args []string) error

// Interruptible cancels the command's context on SIGINT and SIGTERM. A second signal
// kills the process.
func Interruptible(run Action) Action {
	return func(cmd *cobra.Command, args []string) error {
		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		defer context.AfterFunc(ctx, stop)()
		cmd.SetContext(ctx)

		err := run(cmd, args)
		if ctx.Err() != nil && errors.Is(err, context.Canceled) {
			return fmt.Errorf("interrupted: %w", err)
		}
		return err
	}
}

// Args checks the number of arguments; want describes them in the error.
func Args(least, most int, want string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) >= least && len(args) <= most {
			return nil
		}
		return Usagef(cmd, "want %s, got %s", want, output.Count(len(args), "argument"))
	}
}

// NoSuchCommand checks the arguments of a command that only has subcommands.
func NoSuchCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if advice := adviceForVerb(cmd, args[0]); advice != "" {
		return Usagef(cmd, "no command %q; %s", args[0], advice)
	}

	cmd.SuggestionsMinimumDistance = min(2, len(args[0])/2) // two changes turn any short word into another
	if similar := cmd.SuggestionsFor(args[0]); len(similar) == 1 {
		return Usagef(cmd, "no command %q; did you mean %q?", args[0], similar[0])
	}
	return Usagef(cmd, "no command %q", args[0])
}

// CommandMissing is the action of a command that only has subcommands. It returns a usage error that lists them.
func CommandMissing(cmd *cobra.Command, _ []string) error {
	return Usagef(cmd, "want one of %s", strings.Join(commandNames(cmd), ", "))
}

// commandNames returns the names of the subcommands of cmd.
func commandNames(cmd *cobra.Command) []string {
	var names []string
	for _, c := range cmd.Commands() {
		if !c.Hidden {
			names = append(names, c.Name())
		}
	}
	slices.Sort(names)
	return names
}

// CommandName returns the command's path without the name of the program.
func CommandName(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

// WithCommand adds the command's name to an error.
func WithCommand(cmd *cobra.Command, err error) error {
	if cmd.HasParent() {
		return fmt.Errorf("%s: %w", CommandName(cmd), err)
	}
	return err
}

// RunCancelable returns the result of f, or an error if ctx ends first. It is for calls that
// cannot be interrupted, such as reading from a pipe. f then continues until the process
// exits.
func RunCancelable[T any](ctx context.Context, f func() (T, error)) (T, error) {
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		value, err := f()
		done <- result{value, err}
	}()

	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
		var zero T
		return zero, ctx.Err()
	}
}
