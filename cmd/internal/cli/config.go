package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/config"
)

func newConfigCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show the settings, or check a configuration file",
		Long: `Show the settings, or check a configuration file.

Settings come from flags, then from the environment, then from a YAML file (--config or
FENCELOCK_CONFIG), then from defaults. The setting client.ttl is the flag --ttl, the
variable FENCELOCK_CLIENT_TTL, and in a file

  client:
    ttl: 15s

Both commands warn about variables that begin with FENCELOCK_ but are not settings.`,
		Args: noSuchCommand,
		RunE: commandMissing,
	}
	cmd.AddCommand(newConfigShowCommand(a), newConfigValidateCommand(a))
	return cmd
}

// warnOfVariables warns about environment variables that look like settings but are
// unknown. They are no error, because other programs may use such names. Unless all is
// set, it only warns about those that resemble a particular setting.
func (a *app) warnOfVariables(all bool) {
	for _, unknown := range config.UnknownVariables(a.Env, lockVariable, tokenVariable, sequencerVariable, sequencersVariable, passwordVariable, "FENCELOCK_HTTP") {
		if all || strings.Contains(unknown, "did you mean") {
			a.note("warning: " + visible(unknown))
		}
	}
}

// shownSetting is one setting in the output.
type shownSetting struct {
	Key      string `json:"key"`
	Value    string `json:"value"`    // empty: not set, or derived from other settings
	Origin   string `json:"origin"`   // flag, environment, file or default
	From     string `json:"from"`     // name of the flag, the variable or the file; empty for a default
	Variable string `json:"variable"` // the setting's environment variable
	Flag     string `json:"flag"`     // the setting's flag, without dashes; empty: there is none
}

type shownSettings []shownSetting

// hiddenValue is shown instead of a secret.
const hiddenValue = "(hidden)"

func newConfigShowCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "show",
		Short: "Show each setting, and where its value comes from",
		Long: `Show each setting, and whether its value comes from a flag, the environment, the file or
its default. Settings without a value are not set, or follow from others. Passwords are
hidden.`,
		Example: `  fencelock config show
  fencelock config show --config /etc/fencelock.yaml -o yaml`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.loadConfig(cmd)
			if err != nil {
				return err
			}
			return a.print(cfg.Output, settingsOf(cfg))
		}),
	}
}

func settingsOf(cfg config.Config) shownSettings {
	list := shownSettings{}
	for _, s := range cfg.Settings() {
		shown := shownSetting{Key: s.Key, Value: s.Value, Origin: layerText(s.Origin.Layer), From: s.Origin.Name, Variable: s.Variable}
		if s.Flag != "" {
			shown.Flag = "--" + s.Flag
		}
		if s.Secret && s.Value != "" {
			shown.Value = hiddenValue
		}
		list = append(list, shown)
	}
	return list
}

func layerText(l config.Layer) string {
	switch l {
	case config.Flag:
		return "flag"
	case config.Environment:
		return "environment"
	case config.File:
		return "file"
	}
	return "default"
}

func (list shownSettings) table(w io.Writer) {
	row(w, "SETTING", "VALUE", "FROM")
	for _, s := range list {
		from := s.Origin
		if s.From != "" {
			from += " " + visible(s.From)
		}
		row(w, s.Key, visibleOr(s.Value, "-"), from)
	}
}

// validity is the result of checking a configuration file.
type validity struct {
	File   string   `json:"file"` // empty: there is no file, and only the environment was checked
	Valid  bool     `json:"valid"`
	Errors []string `json:"errors"` // for people; errors in the file begin with FILE:LINE if the line is known
}

func newConfigValidateCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Check a configuration file",
		Long: `Check a configuration file: FILE, or the one that --config or ` + config.FileVariable + ` names.
It reports unknown keys and invalid values with their lines, settings that exclude each
other, and TLS files that cannot be read. If there are any, the exit code is 1.`,
		Example: `  fencelock config validate /etc/fencelock.yaml`,
		Args:    arguments(0, 1, "at most FILE"),
		RunE: interruptible(func(cmd *cobra.Command, args []string) error {
			file := cmp.Or(strings.Join(args, ""), a.file, a.env(config.FileVariable))
			err, interrupted := outlive(cmd.Context(), func() (error, error) { return a.faultsOf(file), nil })
			if interrupted != nil {
				return fmt.Errorf("read the configuration: %w", interrupted)
			}
			a.warnOfVariables(true)
			return a.printValidity(a.formatOf(cmd), validityOf(file, err))
		}),
	}
}

// faultsOf checks the file on its own first, because values that the environment
// overrides have to be valid, too.
func (a *app) faultsOf(file string) error {
	if file != "" {
		if _, err := config.Load(config.Sources{File: file}); err != nil {
			return err
		}
	}
	cfg, err := config.Load(config.Sources{File: file, Env: a.Env})
	if err != nil {
		return err
	}
	return cfg.Check()
}

// formatOf returns the output format without reading the configuration, which may be
// invalid.
func (a *app) formatOf(cmd *cobra.Command) string {
	if flag := cmd.Flag("output"); flag.Changed {
		return flag.Value.String()
	}
	return a.env("FENCELOCK_OUTPUT")
}

func validityOf(file string, err error) validity {
	v := validity{File: file, Valid: err == nil, Errors: []string{}}
	if err != nil {
		v.Errors = strings.Split(err.Error(), "\n")
	}
	return v
}

// printValidity prints the errors to standard error in table format, and everything to
// standard output in the other formats.
func (a *app) printValidity(format string, v validity) error {
	if err := a.print(format, v); err != nil || v.Valid {
		return err
	}
	if format == "json" || format == "yaml" {
		return &exitError{code: codeFailure}
	}
	return &exitError{codeFailure, errors.New(strings.Join(v.Errors, "\n"))}
}

func (v validity) table(w io.Writer) {
	switch {
	case v.Valid && v.File == "":
		row(w, "no file; the environment is valid")
	case v.Valid:
		row(w, visible(v.File)+" is valid")
	}
}
