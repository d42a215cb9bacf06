package app

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/config"
)

// serviceVariable matches the entries that Kubernetes adds to a pod's environment for a Service, such as one named fencelock-server.
var serviceVariable = regexp.MustCompile(`^\w+_(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT=(tcp|udp|sctp)://|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=)`)

// VariableWarnings returns a warning for each environment variable that is named like a member's setting, but is not one.
// It leaves out the values, which may be secret.
func (a *App) VariableWarnings(cfg config.Config) []string {
	var warnings []string
	for _, entry := range a.Env {
		name, value, _ := strings.Cut(entry, "=")
		if !strings.HasPrefix(name, "FENCELOCK_SERVER_") || value == "" || serviceVariable.MatchString(entry) {
			continue
		}

		if !slices.ContainsFunc(cfg.Settings, func(s config.Setting) bool { return s.Variable == name }) {
			const advice = `"fencelock config show -o yaml" lists the valid names`
			warnings = append(warnings, fmt.Sprintf("unknown variable %s is ignored; %s", name, advice))
		}
	}
	return warnings
}
