// Package config reads fencelock's settings from flags, the environment, a YAML file and
// defaults, in this order of precedence.
//
// The API of this package is not stable in 0.1: any release may change it.
//
// Each setting has a key, from which its other names are derived:
//
//	key          client.request-timeout
//	flag         --request-timeout (a password has none)
//	environment  FENCELOCK_CLIENT_REQUEST_TIMEOUT
//	file         client:
//	               request-timeout: 5s
//
// An empty environment variable counts as not set. An unknown key in a file is an error,
// because it is probably a typo. An unknown variable is ignored, because others use the
// prefix too: Kubernetes sets FENCELOCK_PORT for a service named fencelock. The command line
// warns of those that no part of fencelock reads or sets.
package config
