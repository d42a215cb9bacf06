package conn

import "time"

// These are the defaults of client.Config and of the command's settings. This package does not apply them.
const (
	DefaultEndpoint       = "127.0.0.1:2379"
	DefaultRequestTimeout = 5 * time.Second
)
