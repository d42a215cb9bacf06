package kvstore

import (
	"context"
	"errors"
	"fmt"
	"math"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxCommitBytes is the maximum total size of the values in one [Commit]. With the longest keys and lock
// names, the transaction then still fits into the 1.5 MiB that etcd accepts.
const MaxCommitBytes = 1 << 20

// ErrTooLarge means that a [Commit] exceeds [kv.MaxUpdateLocks], [kv.MaxChanges] or [MaxCommitBytes]. Nothing was sent.
var ErrTooLarge = errors.New("too large")

// A Batch is one lock's part of a [Commit]. It has no changes if the lock's records were only read.
type Batch struct {
	Sequencer     fencing.Sequencer
	FenceRevision int64 // as in [KV.PutIf]
	Changes       []Change
}

// A Change puts or deletes one record. Deleting a missing record is not an error.
type Change struct {
	Key    string
	Value  []byte
	Delete bool
}

// check returns nil if a program may make the change.
func (c Change) check() error {
	if c.Delete {
		return fencing.CheckKey(c.Key)
	}
	return CheckNewKey(c.Key)
}

// Commit applies all the batches in one transaction, or none of them, for a caller that has only their sequencers.
// It returns the revision of the write, which is then also the revision of every lock's fence.
//
// Its errors are those of [KV.PutIf]. If one lock is the cause, [LockOf] names it.
func Commit(ctx context.Context, c *core.Core, batches []Batch) (revision int64, err error) {
	if err := CheckCommit(batches); err != nil {
		return 0, err
	}

	var handles Handles
	var writes []write
	for _, batch := range batches {
		h, err := NewDelegated(c, batch.Sequencer)
		if err != nil {
			return 0, err
		}

		w := write{op: "commit", wantFenceRevision: batch.FenceRevision}
		for _, change := range batch.Changes {
			w.ops = append(w.ops, h.records.apply(change))
		}
		handles = append(handles, h)
		writes = append(writes, w)
	}

	resp, err := handles.write(ctx, writes...)
	if errors.Is(err, rpctypes.ErrPermissionDenied) && !errors.Is(err, fencing.ErrUncertain) && LockOf(err) == "" {
		err = handles.findDeniedLock(ctx, writes, err)
	}
	return resp.Revision, err
}

// CheckCommit returns an error if the batches exceed the limits of a commit, or name a lock or a record twice.
func CheckCommit(batches []Batch) error {
	var locks []string
	var changes, size int
	for _, batch := range batches {
		lock := batch.Sequencer.Lock
		locks = append(locks, lock)

		seen := map[string]bool{}
		for _, change := range batch.Changes {
			if err := change.check(); err != nil {
				return fmt.Errorf("a record of %q: %w", lock, err)
			}
			if seen[change.Key] {
				return fmt.Errorf("%w: the record %q of %q is changed twice: keep only its last change",
					fencing.ErrInvalidName, change.Key, lock)
			}
			seen[change.Key] = true
			changes++
			size += len(change.Value)
		}
	}

	switch {
	case len(locks) == 0:
		return fmt.Errorf("%w: a commit needs at least one lock", fencing.ErrInvalidName)
	case len(locks) > kv.MaxUpdateLocks:
		return fmt.Errorf("%w: a commit spans at most %d locks", ErrTooLarge, kv.MaxUpdateLocks)
	case changes > kv.MaxChanges:
		return fmt.Errorf("%w: a commit changes at most %d records", ErrTooLarge, kv.MaxChanges)
	case size > MaxCommitBytes:
		return fmt.Errorf("%w: the values of a commit may add up to 1 MiB, and these have %d bytes", ErrTooLarge, size)
	}
	return keys.CheckNames(locks)
}

// findDeniedLock blames a denial on the lock whose records the user may read but not write, because etcd does not
// say which key it has denied. It sends each lock's write alone, with a fence revision that can never match.
// etcd checks the permissions of a transaction whether or not its compares hold.
func (s Handles) findDeniedLock(ctx context.Context, writes []write, denial error) error {
	for i, h := range s {
		probe := writes[i]
		probe.wantFenceRevision = math.MaxInt64

		_, err := sendWrite(ctx, h.core, Handles{h}.requestFor(probe))
		switch {
		case errors.Is(err, rpctypes.ErrPermissionDenied):
			return s.blame(h, denial)
		case err != nil:
			return denial
		}
	}
	return denial
}
