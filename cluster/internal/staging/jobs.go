package staging

import (
	"bytes"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// markRuns writes the time of a restore into the last run of every job, in all namespaces. The runs between the snapshot
// and that time are forgotten, so a job that runs at most once must skip their ticks.
//
// The time cannot be staged with the other edits, because each host restores at another moment, and the token floor
// need not be a time. So the members agree on it at their first start.
func markRuns(tx *bbolt.Tx, restoredAt time.Time) error {
	bucket := tx.Bucket(schema.Key.Name())
	marked := map[string][]byte{} // a bucket must not change during ForEach
	err := bucket.ForEach(func(revision, stored []byte) error {
		kv := &mvccpb.KeyValue{}
		if err := proto.Unmarshal(stored, kv); err != nil || !isRun(kv.Key) {
			return err
		}
		run, invalid := keys.ParseRun(kv.Value)
		if invalid == nil && restoredAt.After(run.RestoredAt) { // an invalid record stops its job anyway
			run.RestoredAt = restoredAt
			kv.Value = run.Encode()
			value, err := proto.MarshalOptions{Deterministic: true}.Marshal(kv)
			marked[string(revision)] = value
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}

	for revision, value := range marked {
		if err := bucket.Put([]byte(revision), value); err != nil {
			return err
		}
	}
	return nil
}

// isRun reports whether key holds the last run of a job, in any namespace.
func isRun(key []byte) bool {
	if !bytes.HasSuffix(key, []byte(keys.RunKey)) {
		return false
	}
	for k := range keys.ParseAny(string(key)) {
		if _, ok := k.Space.JobOf(string(key)); ok {
			return true
		}
	}
	return false
}
