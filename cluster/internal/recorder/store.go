package recorder

import (
	"bytes"
	"context"
	"fmt"
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/pkg/v3/traceutil"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A page of changes ends with the revision that reaches one of these limits. While it is read, etcd cannot
// grow its database, so it should take milliseconds.
const (
	pageRevisions = 1000
	pageBytes     = 4 << 20
)

// batchChanges is the number of changes after which their events are written, and a segment may end. A small change
// can produce a line of about 5 KB at most, so a batch is smaller than maxSegment.
const batchChanges = 500

// batches yields a page of changes in batches of whole revisions, each with the revision up to which it
// is complete. The last batch, which may be empty, is complete up to through.
func batches(changes []change, through int64) iter.Seq2[[]change, int64] {
	return func(yield func([]change, int64) bool) {
		begin := 0
		for i := range changes {
			if i-begin >= batchChanges && changes[i].revision != changes[i-1].revision {
				if !yield(changes[begin:i], changes[i-1].revision) {
					return
				}
				begin = i
			}
		}
		yield(changes[begin:], through)
	}
}

// change is a put or a delete of one of fencelock's keys.
type change struct {
	keys.Key
	key      string
	revision int64
	deleted  bool

	// These are set for a put.
	value []byte
	token fencing.Token // the key's create revision
	lease int64
}

// changeOf returns the change that has put kv.
func changeOf(kv *mvccpb.KeyValue) change {
	key := string(kv.Key)
	return change{
		Key:      parseKey(key),
		key:      key,
		revision: kv.ModRevision,
		value:    kv.Value,
		token:    fencing.Token(kv.CreateRevision),
		lease:    kv.Lease,
	}
}

// isRun reports whether the key is the record of a job's last run.
func (c change) isRun() bool {
	if c.Type != keys.RecordKey {
		return false
	}
	_, ok := c.Space.JobOf(c.key)
	return ok
}

// isAudit reports whether the key is the one with which members report administrative actions.
func (c change) isAudit() bool { return c.key == keys.AuditKey }

// parseKey parses a key in the shortest namespace in which it is valid, so that a user's record cannot be mistaken for a claim.
func parseKey(key string) keys.Key {
	for parsed := range keys.ParseAny(key) {
		return parsed
	}
	return keys.Key{}
}

// revisions returns the oldest and the newest revision at which the store can be read.
func (r *Recorder) revisions() (oldest, newest int64) {
	txn := r.node.Server.KV().Read(mvcc.SharedBufReadTxMode, traceutil.TODO())
	defer txn.End()
	return max(txn.FirstRev(), 1), txn.Rev()
}

// attach calls f, which reads the database, unless etcd is about to close the database.
func (r *Recorder) attach(f func() error) error {
	return r.node.Attach(func() error { return r.node.Catch(f) })
}

// stateAt returns the claims, limits and runs at a revision, as the changes that have put them.
func (r *Recorder) stateAt(ctx context.Context, revision int64) (state []change, _ error) {
	err := r.attach(func() error {
		return r.node.EachKey(ctx, keys.Range{From: "\x00", To: "\xff"}, revision, func(kv *mvccpb.KeyValue) error {
			if c := changeOf(kv); c.Type != keys.ClaimKey && c.Type != keys.PermitKey && c.Type != keys.LimitKey && !c.isRun() {
				return nil
			}

			found, err := r.node.Server.KV().Range(ctx, kv.Key, nil, mvcc.RangeOptions{Rev: revision})
			if err != nil {
				return fmt.Errorf("read %q: %w", kv.Key, err)
			}
			for _, kv := range found.KVs {
				state = append(state, changeOf(kv))
			}
			return nil
		})
	})
	return state, err
}

// changesAfter returns a page of the changes after a revision, up to newest at most, and the revision with
// which it ends. It returns mvcc.ErrCompacted if some of them are gone.
func (r *Recorder) changesAfter(after, newest int64) (changes []change, through int64, _ error) {
	through = after
	err := r.attach(func() error {
		tx := r.node.Server.Backend().ConcurrentReadTx()
		tx.RLock()
		defer tx.RUnlock()
		revisions, values := storedBetween(tx, after, min(after+pageRevisions, newest))

		changes = make([]change, 0, len(values))
		size := 0
		var kv mvccpb.KeyValue
		for i, value := range values {
			revision := mvcc.BytesToRev(revisions[i]).Main
			if revision > through && size >= pageBytes {
				break
			}
			through = revision
			size += len(value)

			if err := proto.Unmarshal(value, &kv); err != nil { // Unmarshal copies the key and the value
				return fmt.Errorf("read revision %d: %w", revision, err)
			}
			c := changeOf(&kv)
			if (c.Type != keys.UnknownKey && (c.Type != keys.RecordKey || c.isRun())) || c.isAudit() {
				c.revision, c.deleted = revision, mvcc.IsTombstone(revisions[i])
				changes = append(changes, c)
			}
		}
		return nil
	})

	if oldest, _ := r.revisions(); err == nil && oldest > after { // etcd advances the oldest revision before it deletes anything
		err = mvcc.ErrCompacted
	}
	return changes, through, err
}

// storedBetween returns the keys and values of the database for the revisions in (after, through], in order.
func storedBetween(tx backend.UnsafeReader, after, through int64) (revisions, values [][]byte) {
	from := mvcc.RevToBytes(mvcc.Revision{Main: after + 1}, mvcc.NewRevBytes())
	to := mvcc.RevToBytes(mvcc.Revision{Main: through + 1}, mvcc.NewRevBytes())
	revisions, values = tx.UnsafeRange(schema.Key, from, to, 0) // a limit would return the newest first

	// etcd appends its buffer of recent writes to what the file has. After a commit, it keeps a cached copy of
	// that buffer until the next write, so the end of the range can come twice.
	for i := 1; i < len(revisions); i++ {
		if bytes.Compare(revisions[i], revisions[i-1]) <= 0 {
			return revisions[:i], values[:i]
		}
	}
	return revisions, values
}
