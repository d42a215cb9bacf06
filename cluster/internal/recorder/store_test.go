package recorder

import (
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"
)

// A read, and then a commit without another write, leave etcd with the same changes in its file and in its cache.
func TestChangesAreReadOnceAfterACommit(t *testing.T) {
	db := backend.NewDefaultBackend(zap.NewNop(), filepath.Join(t.TempDir(), "db"))
	defer db.Close()
	write := db.BatchTx()
	write.LockOutsideApply()
	write.UnsafeCreateBucket(schema.Key)
	for revision := range int64(3) {
		write.UnsafeSeqPut(schema.Key, mvcc.RevToBytes(mvcc.Revision{Main: revision + 1}, mvcc.NewRevBytes()), []byte("change"))
	}
	write.Unlock()

	for _, when := range []string{"before the commit", "after the commit"} {
		tx := db.ConcurrentReadTx()
		tx.RLock()
		revisions, values := storedBetween(tx, 0, 3)
		tx.RUnlock()
		if len(revisions) != 3 || len(values) != 3 {
			t.Errorf("%s: got %d revisions and %d values, want 3", when, len(revisions), len(values))
		}
		db.ForceCommit()
	}
}
