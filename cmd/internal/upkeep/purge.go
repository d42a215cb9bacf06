package upkeep

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// A full store refuses every transaction that contains a put, so a purge can neither take a
// lock nor close a fence. Instead, one transaction deletes everything of a lock at once:
//
//	If    the lock has no claim, and its fence is older than the purge
//	Then  Delete the records, the fence and its notes
//
// Nobody sees a part of the records. An Update without a claim that has read them finds the
// fence gone, and starts over. A forced purge deletes the claims as well, provided that they
// are older than the purge: every operation with a token compares its claim, so the holder is
// refused from then on. Whatever is written later has a newer fence or claim, so a late
// duplicate of the transaction deletes nothing.

const (
	// A commit ends with purgeBatch locks, of at most 128 operations that etcd allows, or
	// once it deletes purgeKeys keys, because other writes wait for it.
	purgeBatch = 50
	purgeKeys  = 10_000
)

// Purge says what to delete.
type Purge struct {
	Space  keys.Space
	Name   string // of one lock and semaphore
	Prefix bool   // Name is the beginning of names
	Force  bool   // also delete claims, and the seals of sessions under a prefix
}

// Purged is the result of a purge.
type Purged struct {
	Keys, Records int64    // that were deleted
	InUse         []string // the locks and semaphores that were left as they are, sorted
}

// Run deletes the records, fences and limits of locks and semaphores, even if the store is
// full. If it fails, it also returns what it is known to have deleted; it can be run again.
func (p Purge) Run(ctx context.Context, etcd *clientv3.Client) (Purged, error) {
	reading, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	now, err := etcd.Get(reading, p.Space.Fence(p.Name), clientv3.WithCountOnly())
	if err != nil {
		return Purged{}, outcome.ReadError(reading, "read the revision", err, etcd.Endpoints())
	}
	run := purgeRun{Purge: p, etcd: etcd, began: now.Header.Revision, inUse: map[target]bool{}}
	err = run.all(ctx)
	for t := range run.inUse {
		run.done.InUse = append(run.done.InUse, t.name)
	}
	slices.Sort(run.done.InUse)
	run.done.InUse = slices.Compact(run.done.InUse)
	return run.done, err
}

// target is what is deleted as a whole.
type target struct {
	kind targetKind
	name string // or key
}

type targetKind int

const (
	wholeLock targetKind = iota
	wholeSemaphore
	singleKey
)

type purgeRun struct {
	Purge
	etcd  *clientv3.Client
	began int64 // the store's revision

	batch []target
	keys  int // seen since the last commit
	inUse map[target]bool
	done  Purged
}

func (r *purgeRun) all(ctx context.Context) error {
	if !r.Prefix {
		r.batch = []target{{wholeLock, r.Name}, {wholeSemaphore, r.Name}}
		return r.commit(ctx)
	}
	for _, keyRange := range r.Space.Ranges(r.Name) {
		err := eachKey(ctx, r.etcd, keyRange, true, func(kv *mvccpb.KeyValue) error { return r.add(ctx, string(kv.Key)) })
		if err != nil {
			return err
		}
		if err := r.commit(ctx); err != nil { // the next scan need not see the fences of these records
			return err
		}
	}
	return nil
}

// add adds the target to which a key belongs to the batch.
func (r *purgeRun) add(ctx context.Context, key string) error {
	parsed := r.Space.Parse(key)
	t := target{singleKey, key}
	switch parsed.Type {
	case keys.RecordKey, keys.FenceKey, keys.NoteKey, keys.ClaimKey:
		t = target{wholeLock, parsed.Name}
	case keys.PermitKey, keys.LimitKey, keys.LimitSetKey, keys.LimitAutoKey:
		t = target{wholeSemaphore, parsed.Name}
	case keys.SealKey:
		if !r.Force { // it ends with its session
			return nil
		}
	}
	if r.inUse[t] {
		return nil
	}
	if !slices.Contains(r.batch, t) {
		if len(r.batch) >= purgeBatch || r.keys >= purgeKeys {
			if err := r.commit(ctx); err != nil {
				return err
			}
		}
		r.batch = append(r.batch, t)
	}
	r.keys++
	return nil
}

// commit deletes the targets in the batch, each on its own conditions.
func (r *purgeRun) commit(ctx context.Context) error {
	batch := r.batch
	r.batch, r.keys = nil, 0
	if len(batch) == 0 {
		return nil
	}
	err := r.delete(ctx, batch)
	if !errors.Is(err, rpctypes.ErrRequestTooLarge) {
		return err
	}
	for _, t := range batch { // members limit what a request reads, unless it has few ranges
		if err := r.delete(ctx, []target{t}); err != nil {
			return err
		}
	}
	return nil
}

func (r *purgeRun) delete(ctx context.Context, batch []target) error {
	var deletions []clientv3.Op
	for _, t := range batch {
		deletions = append(deletions, r.deletion(t))
	}
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	resp, err := r.etcd.Txn(ctx).Then(deletions...).Commit()
	if err != nil {
		return outcome.WriteError(ctx, "delete keys", err, r.etcd.Endpoints())
	}
	for i, t := range batch {
		result := resp.Responses[i].GetResponseTxn()
		if !result.Succeeded && t.kind != singleKey {
			r.inUse[t] = true
		}
		for j, op := range result.Responses {
			deleted := op.GetResponseDeleteRange().Deleted
			r.done.Keys += deleted
			if t.kind == wholeLock && j == 0 {
				r.done.Records += deleted
			}
		}
	}
	return nil
}

// deletion returns the transaction for one target. For a lock, it deletes the records first.
func (r *purgeRun) deletion(t target) clientv3.Op {
	space, name := r.Space, t.name
	older := func(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "<", r.began+1) }
	unused := func(queue string) clientv3.Cmp {
		if r.Force {
			return older(queue).WithPrefix()
		}
		return clientv3.Compare(clientv3.CreateRevision(queue), "=", 0).WithPrefix()
	}
	below := func(prefix string) clientv3.Op { return clientv3.OpDelete(prefix, clientv3.WithPrefix()) }
	switch t.kind {
	case wholeLock:
		return clientv3.OpTxn([]clientv3.Cmp{unused(space.Queue(name)), older(space.Fence(name))}, []clientv3.Op{
			below(space.Records(name)), clientv3.OpDelete(space.Fence(name)), below(space.FenceNotes(name)), below(space.Queue(name)),
		}, nil)
	case wholeSemaphore:
		return clientv3.OpTxn([]clientv3.Cmp{unused(space.Permits(name)), older(space.Limit(name))}, []clientv3.Op{
			clientv3.OpDelete(space.Limit(name)), clientv3.OpDelete(space.LimitSet(name)), clientv3.OpDelete(space.LimitAuto(name)),
			below(space.Permits(name)),
		}, nil)
	}
	return clientv3.OpTxn([]clientv3.Cmp{older(name)}, []clientv3.Op{clientv3.OpDelete(name)}, nil)
}
