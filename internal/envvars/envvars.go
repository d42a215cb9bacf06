// Package envvars finds misspelled environment variables, of which only the binary warns.
//
// One environment often serves several of our programs, so a name is known if any part of fencelock reads or sets it.
// A false warning would make cron mail every correct run. TestKnownVariables in test/rules compares the
// patterns with the source.
package envvars

import (
	"regexp"
	"slices"
	"strings"
)

// known matches a whole name.
var known = regexp.MustCompile(`^FENCELOCK_(` +
	// The clients and the command line read these.
	`CLIENT_(ENDPOINTS|NAMESPACE|REQUEST_TIMEOUT|TTL|OWNER)|` +
	`CLIENT_(USER|PASSWORD|JWT_FILE|CACERT|CERT|KEY)|` +
	`HTTP|TLS_DIR|CONFIG|OUTPUT|NEW_PASSWORD|SQL_SCHEMA|` +
	// "lock" and "once" set these.
	`LOCK|TOKEN|SEQUENCERS?|SESSIONS|TICK|` +
	// Spring Boot binds these to the properties fencelock.*.
	`ENDPOINTS(_[0-9]+_?)?|TTL|OWNER|USERNAME|PASSWORD|JWT_?FILE|SSL_BUNDLE|` +
	`SQL_(ENABLED|TRANSACTION_?MANAGER|DATA_?SOURCE)|` +
	// Scripts and tests say with these which program to run, and how.
	`BIN|IMAGE|VERSION|TEST_.+` +
	`)$`)

// service matches the start of the entries, as NAME=value, that Kubernetes adds to a pod for a Service.
var service = regexp.MustCompile(`^[^=]+_(` +
	`SERVICE_HOST=|SERVICE_PORT(_[^=]+)?=|` +
	`PORT=(tcp|udp|sctp)://|PORT_[0-9]+_(TCP|UDP|SCTP)(_[^=]+)?=` +
	`)`)

// Unknown returns the sorted names in env that begin with FENCELOCK_, have a value, and are not known. They
// include a member's settings, whose list only package config has. env has the format of os.Environ.
func Unknown(env []string) []string {
	var names []string
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if strings.HasPrefix(name, "FENCELOCK_") && value != "" && !known.MatchString(name) && !service.MatchString(entry) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
