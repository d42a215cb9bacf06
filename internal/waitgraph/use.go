package waitgraph

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/internal/keys"
)

// Use is what a lock is used for, if that changes what its waiters mean. It is "" for ordinary
// locks. With any other use, waiters are part of normal operation: the lock is
// not contended, and its waits are no part of a deadlock. It is still stuck behind a stale holder.
type Use string

// The uses that can be told from the claims and names that package client writes.
const (
	Election  Use = "election"  // the holder leads, and the waiters stand by
	Workers   Use = "workers"   // the shared holders are the workers that divide a group's partitions
	Partition Use = "partition" // a waiter is the worker to which the partition is moving
	PoolLine  Use = "pool"      // holder and waiters all wait for any lock of a pool
)

const workersSuffix = "/workers"

var poolLine = regexp.MustCompile(`\.pool-[0-9a-f]{8}$`)

// UseOf returns what a lock is used for. It knows a partition only if its group's workers are in the graph.
func (g *Graph) UseOf(lock string, holders []keys.Claim) Use {
	if len(holders) == 0 {
		return ""
	}
	switch slash := strings.LastIndexByte(lock, '/'); {
	case listsWorkers(lock, holders):
		return Workers
	case holders[0].Value != nil:
		return Election
	case strings.Contains(lock, ".pool-") && poolLine.MatchString(lock):
		return PoolLine
	case slash >= 0 && g.groups[lock[:slash]]:
		if _, err := strconv.ParseUint(lock[slash+1:], 10, 16); err == nil {
			return Partition
		}
	}
	return ""
}

func listsWorkers(lock string, holders []keys.Claim) bool {
	return strings.HasSuffix(lock, workersSuffix) && len(holders) > 0 &&
		holders[0].Value != nil && holders[0].Mode == keys.Shared
}
