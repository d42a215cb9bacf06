// Package defaults has the defaults of those settings of a member that cluster.Config and the
// command's flags share. The fields of cluster.Config say what each of them means.
package defaults

import "time"

// The timing, the quota and the lifetime of a login are as in etcd.
const (
	DataDir     = "fencelock-data"
	Heartbeat   = 100 * time.Millisecond
	Election    = time.Second
	Quota       = 2 << 30
	Retention   = 5 * time.Minute
	Defrag      = time.Hour
	HistoryAge  = 30 * 24 * time.Hour
	HistorySize = 1 << 30
	LoginTTL    = 5 * time.Minute
)
