package etcdinternals

import (
	"slices"
	"strings"
)

// The strings in this file appear in etcd's log, but come from zap, Go and the operating system.

// errorKey is the key of zap.Error.
const errorKey = "error"

// isNetworkError reports whether the text of an error says that a connection has ended, or could not be made.
func isNetworkError(reason string) bool {
	return containsAny(reason, "EOF", "connection refused", "connection reset", "broken pipe", "no route to host",
		"network is unreachable", "no such host", "i/o timeout", "context canceled", "context deadline exceeded",
		"use of closed network connection")
}

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}
