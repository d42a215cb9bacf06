package cli

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
)

func newConfigCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show the settings, or check a configuration file",
		Long: `Show the settings, or check a configuration file.

Flags take precedence over environment variables, which take precedence over the YAML file
(--config or FENCELOCK_CONFIG). For example, you can set client.ttl with the --ttl flag,
with the FENCELOCK_CLIENT_TTL variable, or in the file:

  client:
    ttl: 15s

A value means the same in all three. A duration has units, as in 200ms, 1m30s or 2d, and a
day is 24 hours. A leading zero does not make a number octal. A path may begin with ~/ for
the home directory, but variables in it are not expanded. --config and --jwt-file take "-"
for standard input. Text files may be UTF-8, or UTF-16 with a byte order mark. A member's
certificates and keys must have no such mark.`,
		Args: app.NoSuchCommand,
		RunE: app.CommandMissing,
	}
	cmd.AddCommand(newConfigShowCommand(a), newConfigValidateCommand(a))
	return cmd
}

// settings is the result of "config show".
type settings []config.Setting

func newConfigShowCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "show",
		Short: "Show each setting, and where its value comes from",
		Long: `Show each setting, and whether its value comes from a flag, the environment, the file or
its default. A setting with no value is either unset or derived from other settings. Passwords are
hidden.`,
		Example: `  fencelock config show
  fencelock config show --config /etc/fencelock.yaml -o yaml`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			return a.Print(cfg.Output, settings(cfg.Settings))
		}),
	}
}

func (list settings) Table(w io.Writer) {
	output.Row(w, "SETTING", "VALUE", "FROM")
	for _, s := range list {
		from := string(s.Source)
		if s.From != "" {
			from += " " + output.Visible(s.From)
		}
		output.Row(w, s.Key, output.VisibleOr(s.Value, "-"), from)
	}
}

// validity is the result of checking a configuration file.
type validity struct {
	File   string   `json:"file"` // empty if there is no file
	Valid  bool     `json:"valid"`
	Errors []string `json:"errors"` // human-readable messages
}

func newConfigValidateCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Check a configuration file",
		Long: `Check FILE, or the configuration file named by --config or ` + config.FileVariable + `,
together with the variables and the global flags, such as --tls-dir. If it finds a problem,
the exit code is 1. A FILE of "-" is standard input.

The command reports unknown keys, invalid values, conflicting settings, a client's TLS
files that cannot be read, and a member's that are in the wrong encoding. It warns of each
file of a member that it cannot read, and so has not checked.`,
		Example: `  fencelock config validate /etc/fencelock.yaml
  fencelock config validate --tls-dir /etc/fencelock/tls`,
		Args: app.Args(0, 1, "an optional FILE"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			file := cmp.Or(strings.Join(args, ""), a.ConfigFile, a.Getenv(config.FileVariable))
			return validate(cmd, a, file)
		}),
	}
}

// validate prints what is wrong with the configuration: to standard error in table format, or else as part of the result.
func validate(cmd *cobra.Command, a *app.App, file string) error {
	format := outputFormat(a, cmd)
	invalid, err := app.RunCancelable(cmd.Context(), func() (error, error) { return checkConfig(cmd, a, file), nil })
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}
	if invalid == nil {
		return a.Print(format, validity{File: file, Valid: true, Errors: []string{}})
	}

	if format != "json" && format != "yaml" {
		return &app.ExitError{Code: app.ExitFailure, Err: invalid}
	}
	if err := a.Print(format, validity{File: file, Errors: strings.Split(invalid.Error(), "\n")}); err != nil {
		return err
	}
	return &app.ExitError{Code: app.ExitFailure}
}

// checkConfig checks the file on its own first, because values that variables or flags
// override have to be valid, too.
func checkConfig(cmd *cobra.Command, a *app.App, file string) error {
	var piped bytes.Buffer // standard input, for the second pass
	if file != "" {
		if _, err := config.Load(config.Sources{File: file, Stdin: io.TeeReader(a.Stdin, &piped)}); err != nil {
			return err
		}
	}

	cfg, err := config.Load(config.Sources{File: file, Stdin: &piped, Env: a.Env, Flags: cmd.Flags()})
	if err != nil {
		return err
	}
	for _, warning := range a.VariableWarnings(cfg) {
		a.Note("warning: " + warning)
	}
	for _, err := range cfg.Unchecked() {
		a.Note("warning: not checked: " + err.Error())
	}
	return cfg.Check()
}

// outputFormat returns the output format without reading the configuration, which may be
// invalid.
func outputFormat(a *app.App, cmd *cobra.Command) string {
	if flag := cmd.Flag("output"); flag.Changed {
		return flag.Value.String()
	}
	return a.Getenv("FENCELOCK_OUTPUT")
}

// Table describes a valid configuration.
func (v validity) Table(w io.Writer) {
	if v.File == "" {
		output.Row(w, "no configuration file; the variables and flags are valid")
	} else {
		output.Row(w, output.Visible(v.File)+" is valid")
	}
}
