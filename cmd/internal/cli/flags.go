package cli

import (
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
)

// refuseSecondValues makes every flag of cmd and its subcommands refuse a second value, unless the flag takes a list.
// pflag would silently drop the first value, and the command would succeed with half of its work undone.
func refuseSecondValues(cmd *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		if takesList(f) {
			return
		}
		f.Value = &singleValue{Value: f.Value}
	}

	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)
	for _, child := range cmd.Commands() {
		refuseSecondValues(child)
	}
}

// takesList reports whether a flag collects all of its values, as pflag's slices and the lists of package config do.
func takesList(f *pflag.Flag) bool {
	_, isSlice := f.Value.(pflag.SliceValue)
	return isSlice || f.Value.Type() == "list"
}

// singleValue is a flag's value that can be set only once. Repeating the same text loses nothing, and must be
// allowed, because cobra parses a command line twice to complete it.
type singleValue struct {
	pflag.Value
	text  string
	given bool
}

func (v *singleValue) Set(text string) error {
	if v.given && text != v.text {
		return fmt.Errorf("the flag takes one value, and already has %q", app.Shorten(v.text))
	}

	v.text = text
	v.given = true
	return v.Value.Set(text)
}
