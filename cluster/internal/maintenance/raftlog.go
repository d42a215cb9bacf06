package maintenance

import (
	"math"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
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
	storage := etcdinternals.RaftLog(server)

	var (
		log     logSizes
		unsaved int // the bytes that were measured since a snapshot was last requested
	)
	for !wait.For(server.StoppingNotify(), wait.UntilTick(logPoll)) {
		unsaved += log.update(storage, server.AppliedIndex())
		if unsaved >= snapshotBytes {
			etcdinternals.RequestSnapshot(server)
			unsaved = 0
		}

		keep := catchUpBytes
		if etcdinternals.SnapshotsInFlight(server) > 0 {
			keep = transferBytes
		}
		if through := log.excess(keep); through > 0 {
			snapshot, _ := storage.Snapshot()                                    // never fails
			_ = storage.Compact(min(through, snapshot.GetMetadata().GetIndex())) // fails if the entries are already gone
		}
	}
}

// logSizes caches the sizes of the applied entries in memory, so that each is measured only once.
type logSizes struct {
	entries []entrySize // sorted by index
	bytes   int         // total size of the entries
	counted uint64      // the index of the last entry that was measured
}

type entrySize struct {
	index uint64
	bytes int
}

// update forgets the entries that are gone, measures the new ones up to an index, and returns their bytes.
func (l *logSizes) update(storage *raft.MemoryStorage, applied uint64) (added int) {
	first, _ := storage.FirstIndex() // these two never fail
	last, _ := storage.LastIndex()
	for len(l.entries) > 0 && l.entries[0].index < first {
		l.bytes -= l.entries[0].bytes
		l.entries = l.entries[1:]
	}

	first, last = max(first, l.counted+1), min(last, applied)
	if last < first {
		return 0
	}

	entries, _ := storage.Entries(first, last+1, math.MaxUint64) // fails if etcd has just dropped the first entry
	for _, entry := range entries {
		l.counted = entry.GetIndex()
		l.entries = append(l.entries, entrySize{l.counted, len(entry.Data)})
		added += len(entry.Data)
	}
	l.bytes += added
	return added
}

// excess returns the index of the last entry that is followed by at least keep bytes, or 0 if there is none.
func (l *logSizes) excess(keep int) (through uint64) {
	following := l.bytes
	for _, entry := range l.entries {
		following -= entry.bytes
		if following < keep {
			break
		}
		through = entry.index
	}
	return through
}

// PurgeLog removes the files of the log that etcd has released, until etcd stops. etcd's own purge must be off.
// etcd calls the same function, but only every 30 s, and a fast disk can write gigabytes in that time.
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
