package integrity

import (
	"context"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver"

	"github.com/fencelock/fencelock/internal/wait"
)

// readTimeout limits the read that confirms an index. etcd waits for it when it stops by itself.
const readTimeout = time.Second

// TrackSynced notes how far the log is on disk, once per interval if it has grown, until ctx ends or etcd stops.
//
// etcd does not say what it has synced. But its Raft loop publishes a commit index, syncs the entries up to
// there, and only then takes the next batch. The answer to a read that begins afterwards is in a later batch.
func (f Files) TrackSynced(ctx context.Context, server *etcdserver.EtcdServer, interval time.Duration) {
	var noted note
	for !wait.Closed(server.StoppingNotify()) {
		revision := server.KV().Rev() // read first, so that the index covers this revision
		now := note{Index: server.CommittedIndex(), Revision: revision}
		if now != noted && server.Lead() != 0 {
			within, cancel := context.WithTimeout(ctx, readTimeout)
			err := server.LinearizableReadNotify(within)
			cancel()
			if err == nil && f.writeNote(syncedNote, now) == nil {
				noted = now
			}
		}

		if !wait.Sleep(ctx, wait.UntilTick(interval)) {
			return
		}
	}
}

// NoteStopped notes how far the log is on disk after etcd has stopped. Its Raft loop has then synced all that it
// has handed over to be applied.
func (f Files) NoteStopped(server *etcdserver.EtcdServer) error {
	return f.writeNote(syncedNote, note{Index: server.AppliedIndex(), Revision: server.KV().Rev()})
}
