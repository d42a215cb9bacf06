package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/words"
	"github.com/fencelock/fencelock/config"
)

// action is the function that cobra calls to run a command.
type action = func(cmd *cobra.Command, args []string) error

// interruptible cancels the command's context on SIGINT and SIGTERM. A second signal
// kills the process.
func interruptible(run action) action {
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

// arguments checks the number of arguments; want describes them in the error.
func arguments(least, most int, want string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) >= least && len(args) <= most {
			return nil
		}
		return usagef(cmd, "want %s, got %s", want, words.Count(len(args), "argument"))
	}
}

// noSuchCommand checks the arguments of a command that only has subcommands.
func noSuchCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if meant := config.Closest(args[0], commandNames(cmd)); meant != "" {
		return usagef(cmd, "no command %q; did you mean %q?", args[0], meant)
	}
	return usagef(cmd, "no command %q", args[0])
}

// commandMissing runs a command that only has subcommands.
func commandMissing(cmd *cobra.Command, _ []string) error {
	return usagef(cmd, "want one of %s", strings.Join(commandNames(cmd), ", "))
}

// confirm asks the user a question on a terminal, and returns an error unless the answer
// is yes.
func (a *app) confirm(ctx context.Context, yes bool, question string) error {
	if yes || !a.canAsk() {
		return nil
	}
	fmt.Fprint(a.Stderr, question+" [y/N] ")
	answer, err := outlive(ctx, func() (string, error) { return bufio.NewReader(a.Stdin).ReadString('\n') })
	if err != nil && ctx.Err() != nil {
		return err
	}
	if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		return errors.New("not confirmed; nothing was changed")
	}
	return nil
}

// canAsk reports whether there is a terminal for confirm.
func (a *app) canAsk() bool { return isTerminal(a.Stdin) && isTerminal(a.Stderr) }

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

// commandName returns the command's path without the name of the program.
func commandName(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

// misuse adds the command's name to an error.
func misuse(cmd *cobra.Command, what error) error {
	if cmd.HasParent() {
		return fmt.Errorf("%s: %w", commandName(cmd), what)
	}
	return what
}

// explainFlag returns a usage error that explains what is wrong with a flag.
func explainFlag(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	if errors.As(err, &invalid) {
		return usagef(cmd, "--%s %q: %w", invalid.GetFlag().Name, shortened(invalid.GetValue()), wanted(invalid))
	}
	if !errors.As(err, &unknown) {
		return usagef(cmd, "%w", err)
	}
	if unknown.GetSpecifiedShortnames() != "" && cmd.Name() == "lock" { // the flag may be meant for the command of "lock"
		return usagef(cmd, "%w; a NAME that begins with - goes between two --: lock -- -NAME -- COMMAND", err)
	}
	if unknown.GetSpecifiedShortnames() != "" {
		return usagef(cmd, "%w; an argument that begins with - goes after --", err)
	}
	if slices.Contains(commandNames(cmd), unknown.GetSpecifiedName()) {
		return usagef(cmd, "%w; did you mean %q?", err, cmd.CommandPath()+" "+unknown.GetSpecifiedName())
	}
	if meant := config.Closest(unknown.GetSpecifiedName(), flagNames(cmd)); meant != "" {
		return usagef(cmd, "%w; did you mean --%s?", err, meant)
	}
	return usagef(cmd, "%w", err)
}

// wanted returns why a value was refused. For the types that pflag parses itself, it
// replaces strconv's errors, which contain the names of functions.
func wanted(invalid *pflag.InvalidValueError) error {
	var number *strconv.NumError
	switch {
	case !errors.As(invalid, &number):
		return invalid.Unwrap()
	case invalid.GetFlag().Value.Type() == "bool":
		return errors.New("want true or false")
	}
	return errors.New("want a whole number")
}

func flagNames(cmd *cobra.Command) []string {
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return names
}

// waitValue is the value of a flag for a duration of zero or more.
type waitValue struct {
	to    *time.Duration
	given bool // on the command line, or by a default
}

func (v *waitValue) Set(text string) error {
	d, err := time.ParseDuration(text)
	switch {
	case err != nil:
		return errors.New("want a number with a unit, such as 30s, 5m or 200ms")
	case d < 0:
		return errors.New("want 0 or more")
	}
	*v.to, v.given = d, true
	return nil
}

func (v *waitValue) String() string {
	if !v.given {
		return ""
	}
	return v.to.String()
}

func (v *waitValue) Type() string { return "duration" }

// numberValue is the value of a flag for an integer from least to most.
type numberValue struct {
	to          *int
	least, most int
}

func (v *numberValue) Set(text string) error {
	n, err := strconv.Atoi(text)
	if err != nil || n < v.least || n > v.most {
		return fmt.Errorf("want a number, %d to %d", v.least, v.most)
	}
	*v.to = n
	return nil
}

func (v *numberValue) String() string {
	if v.to == nil || *v.to == 0 {
		return ""
	}
	return strconv.Itoa(*v.to)
}

func (v *numberValue) Type() string { return "number" }
