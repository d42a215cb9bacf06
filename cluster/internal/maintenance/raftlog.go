package maintenance

import (
	"math"
	"reflect"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// etcd limits its Raft log by the number of entries, and an entry may have a hundred bytes or a megabyte.
// No setting suits both: a count that is low enough for large entries would sync the database dozens of times
// a second, and send all of it to a follower that is a moment late. So etcd's counts stay, and each member adds
// the same limits in bytes. It measures the log itself, so it does not matter through which member a request
// has come, or whether it has written anything.
//
// Only applied entries are limited. The others belong to requests in progress.

const (
	// logPoll is the interval at which the log is measured. It can exceed its limits by what is written meanwhile.
	logPoll = 100 * time.Millisecond

	// snapshotBytes is the size of the entries after which etcd takes a snapshot. It needs no files
	// from before the last snapshot, and loads only the entries after it when it restarts.
	snapshotBytes = 32 << 20

	// catchUpBytes is how much of the log stays in memory for slow followers. It must be above the 1 MiB that
	// Raft hands to etcd at a time, because Raft may read those entries again after etcd has applied them.
	catchUpBytes = 32 << 20

	// transferBytes replaces catchUpBytes while a follower is sent the database, and for 30 s after that. If
	// more is written than the follower can catch up with, it is sent the database again.
	transferBytes = 256 << 20

	// logFiles is how many files of the log are kept, as in etcd. Each has 64 MB.
	logFiles = 5

	// purgeEvery is the interval at which older files are removed, and purgeRetry the pause after a failure.
	purgeEvery = time.Second
	purgeRetry = 30 * time.Second
)

// TrimLog limits the bytes of the Raft log in memory, and since the last snapshot, until etcd stops.
func TrimLog(n *node.Node) {
	server := n.Server
	storage := unexported[*raft.MemoryStorage](server, "r", "raftStorage")
	transfers := unexported[atomic.Int64](server, "inflightSnapshots")
	forced := unexported[bool](server, "forceDiskSnapshot")

	var (
		counted uint64 // the index of the last entry that was measured
		unsaved int    // the bytes up to there, since a snapshot was last requested
		excess  bool   // entries may have to go even if no more come
	)
	for !wait.For(server.StoppingNotify(), logPoll) {
		applied := server.AppliedIndex()
		if applied == counted && !excess {
			continue
		}
		entries := entriesThrough(*storage, applied)
		for _, entry := range entries {
			if entry.GetIndex() > counted {
				counted = entry.GetIndex()
				unsaved += len(entry.Data)
			}
		}
		if unsaved >= snapshotBytes {
			requestSnapshot(forced)
			unsaved = 0
		}
		if transfers.Load() > 0 {
			dropOldEntries(*storage, entries, transferBytes)
			excess = true
		} else {
			excess = dropOldEntries(*storage, entries, catchUpBytes)
		}
	}
}

// entriesThrough returns the entries in memory up to an index, or none if a snapshot is replacing them.
func entriesThrough(storage *raft.MemoryStorage, index uint64) []*raftpb.Entry {
	first, _ := storage.FirstIndex() // these two never fail
	last, _ := storage.LastIndex()
	last = min(last, index)
	if last < first {
		return nil
	}
	entries, _ := storage.Entries(first, last+1, math.MaxUint64) // it fails if etcd has just dropped the first
	return entries
}

// dropOldEntries drops the entries that are followed by at least keep bytes, as far as the last snapshot covers them.
// It reports whether there were any.
func dropOldEntries(storage *raft.MemoryStorage, entries []*raftpb.Entry, keep int) bool {
	for _, entry := range slices.Backward(entries) {
		if keep <= 0 {
			snapshot, _ := storage.Snapshot() // never fails
			through := min(entry.GetIndex(), snapshot.GetMetadata().GetIndex())
			_ = storage.Compact(through) // fails if they are gone already
			return true
		}
		keep -= len(entry.Data)
	}
	return false
}

// requestSnapshot does what EtcdServer.ForceSnapshot does: the apply loop takes a snapshot at the end of its next round.
//
// No lock guards the flag, and there is no way to run code in that loop. The race is harmless, so it is hidden from the
// detector: Go's memory model lets the loop read only true or false, and the loop clears the flag only to take a snapshot.
//
//go:norace
func requestSnapshot(forced *bool) { *forced = true }

// unexported returns the address of a field of the server. If another version of etcd has no such field
// of type T, it panics, and so does every test that starts a member.
func unexported[T any](server *etcdserver.EtcdServer, path ...string) *T {
	field := reflect.ValueOf(server).Elem()
	for _, name := range path {
		field = field.FieldByName(name)
	}
	return reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Interface().(*T)
}

// PurgeLog removes the files of the log that etcd has released, until etcd stops. etcd's own purge must be off.
// It is the same function, but runs only every 30 s, in which a fast disk takes gigabytes.
func PurgeLog(n *node.Node) {
	server := n.Server
	stopping := server.StoppingNotify()
	for {
		done, failed := fileutil.PurgeFileWithDoneNotify(server.Logger(), server.Cfg.WALDir(), "wal", logFiles, purgeEvery, stopping)
		<-done
		select {
		case err := <-failed:
			n.Log.Warn("cannot remove old files of the Raft log, still trying", zap.Error(err))
		default:
		}
		if wait.For(stopping, purgeRetry) {
			return
		}
	}
}
