package app

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/internal/input"
)

// RareFlagsAnnotation is the key of a command annotation. Its value is a space-separated list of the flags that
// the command's help lists by name only. docs/reference/cli.md describes them.
const RareFlagsAnnotation = "fencelock/rare-flags"

// ExplainFlag returns a usage error that explains what is wrong with a flag.
func ExplainFlag(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	if errors.As(err, &invalid) {
		return Usagef(cmd, "--%s %q: %w", invalid.GetFlag().Name, Shorten(invalid.GetValue()), invalid.Unwrap())
	}
	if !errors.As(err, &unknown) {
		return Usagef(cmd, "%w", err)
	}

	if args := cmd.Flags().Args(); len(args) > 0 && adviceForVerb(cmd, args[0]) != "" {
		return NoSuchCommand(cmd, args) // the flag is unknown because the command is
	}
	if unknown.GetSpecifiedShortnames() != "" && cmd.Name() == "lock" { // the flag may be meant for the command of "lock"
		return Usagef(cmd, "%w; a NAME that begins with - goes between two --: lock -- -NAME -- COMMAND", err)
	}
	if unknown.GetSpecifiedShortnames() != "" {
		return Usagef(cmd, "%w; an argument that begins with - goes after --", err)
	}
	if slices.Contains(commandNames(cmd), unknown.GetSpecifiedName()) {
		return Usagef(cmd, "%w; did you mean %q?", err, cmd.CommandPath()+" "+unknown.GetSpecifiedName())
	}
	return Usagef(cmd, "%w", err)
}

// Shorten truncates a long value for an error message.
func Shorten(text string) string {
	if len(text) > 40 {
		return strings.ToValidUTF8(text[:40], "") + "…"
	}
	return text
}

// DurationValue is the value of a flag for a duration of zero or more.
type DurationValue struct {
	To    *time.Duration
	Given bool // the value was set on the command line or has a default
}

func (v *DurationValue) Set(text string) error {
	d, err := input.Duration(text)
	switch {
	case err != nil:
		return err
	case d < 0:
		return errors.New("must not be negative")
	}

	*v.To = d
	v.Given = true
	return nil
}

func (v *DurationValue) String() string {
	if !v.Given {
		return ""
	}
	return v.To.String()
}

func (v *DurationValue) Type() string { return "duration" }

// IntValue is the value of a flag for an integer from Min to Max.
type IntValue struct {
	To       *int
	Min, Max int
}

func (v *IntValue) Set(text string) error {
	n, err := input.Integer(text)
	if err != nil || n < int64(v.Min) || n > int64(v.Max) {
		return fmt.Errorf("want a number, %d to %d", v.Min, v.Max)
	}
	*v.To = int(n)
	return nil
}

func (v *IntValue) String() string {
	if v.To == nil || *v.To == 0 {
		return ""
	}
	return strconv.Itoa(*v.To)
}

func (v *IntValue) Type() string { return "number" }

// PathValue is the value of a flag for a file or directory; see [input.Path].
type PathValue struct{ To *string }

func (v *PathValue) Set(text string) (err error) {
	*v.To, err = input.Path(text)
	return err
}

func (v *PathValue) String() string { return *v.To }
func (v *PathValue) Type() string   { return "string" }
