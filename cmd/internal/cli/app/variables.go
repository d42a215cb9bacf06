package app

import (
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/envvars"
)

// VariableWarnings returns a warning for each environment variable that is named like one of ours, but is not one.
// It leaves out the values, which may be secret.
func (a *App) VariableWarnings(cfg config.Config) []string {
	var warnings []string
	for _, name := range envvars.Unknown(a.Env) {
		if !slices.ContainsFunc(cfg.Settings, func(s config.Setting) bool { return s.Variable == name }) {
			const advice = `"fencelock config show -o yaml" lists the valid names`
			warnings = append(warnings, fmt.Sprintf("unknown variable %s is ignored; %s", name, advice))
		}
	}
	return warnings
}
