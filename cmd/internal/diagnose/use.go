package diagnose

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/fencing/keys"
)

// Use is what a lock is used for, if that changes what its waiters mean. It is "" for ordinary
// locks and for semaphores. With any other use, waiters are part of normal operation: the lock is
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
func (g *Graph) UseOf(l Lock) Use {
	if l.Semaphore || len(l.Holders) == 0 {
		return ""
	}
	switch slash := strings.LastIndexByte(l.Name, '/'); {
	case l.listsWorkers():
		return Workers
	case l.Holders[0].Candidate:
		return Election
	case strings.Contains(l.Name, ".pool-") && poolLine.MatchString(l.Name):
		return PoolLine
	case slash >= 0 && g.groups[l.Name[:slash]]:
		if _, err := strconv.ParseUint(l.Name[slash+1:], 10, 16); err == nil {
			return Partition
		}
	}
	return ""
}

// Contended reports whether somebody waits for an ordinary lock or a semaphore.
func (g *Graph) Contended(l Lock) bool { return len(l.Waiters) > 0 && g.UseOf(l) == "" }

func (l Lock) listsWorkers() bool {
	return strings.HasSuffix(l.Name, workersSuffix) && len(l.Holders) > 0 &&
		l.Holders[0].Candidate && l.Holders[0].Mode == string(keys.Shared)
}
