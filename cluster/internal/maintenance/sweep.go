// Package maintenance keeps a member's store and its Raft log small:
//
//   - [Sweep] removes unused fences.
//   - [Compactor] removes old revisions by size. etcd itself removes them by age.
//   - [Defragment] gives free space back to the disk.
//   - [TrimLog] and [PurgeLog] limit the log in bytes. etcd itself limits the number of its entries.
package maintenance

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A program that takes a lock for each order would fill the store with keys that have no
// lease. So the leader goes through the keys of all namespaces, and removes the garbage:
//
//	a fence                    if its lock has no claim and no record
//	a note beside a fence      if its lock has no claim and no fence
//	a semaphore's limit        if its semaphore has no claim
//
// The scan only finds candidates. Each removal is a transaction that checks these conditions, and
// that the key has not changed, so it does no harm if it is late, or comes from a member
// that is no longer the leader. Removing such a fence is safe because:
//
//   - Every operation with a token compares that its claim exists. With the queue empty, all
//     tokens issued so far are refused for good, and so is a late duplicate of a write that
//     expects the fence to be absent.
//   - An Update without a claim compares the fence's mod revision, and takes the lock if
//     there is no fence. So it never mistakes "absent again" for "still absent".
//   - A write whose answer was lost does not take a missing note as proof; see appliedAt in
//     fencing/kv.
//
// test/faults/protocol/fence.pml is a model of this. A client could remove the fence with its last
// record instead, but that does not cover clients that die, and a lock that is used again
// is better off with its fence.

const (
	// garbageAge is how long a key stays after its last change, unless the retention is
	// shorter. Until then, a refusal can name the newer token, and Update needs no claim.
	garbageAge = 30 * time.Second

	// youngGarbage is how many keys a pass may skip for being younger than garbageAge. This bounds
	// the garbage left by a program that churns through lock names.
	youngGarbage = 1000

	// sweepPause is the minimum time between two passes, and sweepRest is that time as a
	// multiple of the duration of the last scan, so scanning takes at most 5 % of one core.
	sweepPause = time.Second
	sweepRest  = 20

	// A commit has at most sweepBatch removals. Its size is at most sweepBytes or half of the largest
	// request, unless a single removal exceeds that. A removal has compares for each namespace
	// in which its key means something, so a user can make it a hundred times the usual size.
	// After each commit, the sweep pauses for as long as it took.
	sweepBatch = 200
	sweepBytes = 256 << 10

	// commitTimeout limits one commit.
	commitTimeout = 5 * time.Second
)

// Sweep removes garbage whenever the member is the leader, until ctx ends. retention and
// maxRequestBytes are the member's settings.
func Sweep(ctx context.Context, n *node.Node, retention time.Duration, maxRequestBytes int) {
	type sample struct {
		at       time.Time
		revision int64
	}
	var (
		samples []sample // revisions sampled within the last garbageAge
		old     int64    // the newest sampled revision older than garbageAge
		clean   int64    // a revision at which there was no garbage
	)
	age := min(garbageAge, retention)

	for pause := sweepPause; wait.Sleep(ctx, pause); {
		pause = sweepPause
		now := sample{time.Now(), n.Server.KV().Rev()}
		samples = append(samples, now)
		for now.at.Sub(samples[0].at) >= age {
			old, samples = samples[0].revision, samples[1:]
		}
		if !n.IsLeader() || now.revision == clean {
			continue
		}

		pass := sweepPass{node: n, maxSize: min(sweepBytes, maxRequestBytes/2), old: old}
		run := func() error { return pass.run(ctx) }
		err := n.Attach(func() error { return n.Catch(run) })
		if errors.Is(err, node.ErrStopping) || ctx.Err() != nil {
			return
		}

		pause = max(sweepPause, sweepRest*(time.Since(now.at)-pass.removing))
		if err != nil {
			if n.IsLeader() { // otherwise the next leader removes the garbage
				n.Log.Warn("some unused fences were not removed this time", zap.Error(err))
			}
			pause = max(pause, age)
		} else if pass.young == 0 {
			clean = now.revision
		}
	}
}

// sweepPass is one pass over all keys.
type sweepPass struct {
	node    *node.Node
	maxSize int   // maximum size of a commit, in bytes
	old     int64 // keys that have not changed since this revision are older than garbageAge

	young    int             // keys skipped because they are younger than garbageAge
	batch    []*pb.RequestOp // removals that have not been committed yet
	size     int             // size of batch, in bytes
	failed   error           // the first commit error
	removing time.Duration   // time spent committing and pausing after commits
}

// run makes the pass, and returns the first error. It continues after a failed commit, so that one
// key cannot prevent the removal of the keys after it.
func (p *sweepPass) run(ctx context.Context) error {
	all := keys.Range{From: "\x00"} // etcd's index treats an empty end as unbounded
	err := p.node.EachKey(ctx, all, 0, func(key *mvccpb.KeyValue) error {
		removal, err := Removal(ctx, p.node.Server.KV(), key.Key)
		if err != nil || removal == nil {
			return err
		}
		if key.ModRevision > p.old && p.young < youngGarbage {
			p.young++
			return nil
		}

		op := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: removal}}
		size := proto.Size(op)
		if len(p.batch) == sweepBatch || p.size+size > p.maxSize {
			p.commit(ctx)
		}
		if p.failed != nil && !p.node.IsLeader() {
			return p.failed
		}

		p.batch = append(p.batch, op)
		p.size += size
		return nil
	})
	if err == nil {
		p.commit(ctx)
	}
	return cmp.Or(p.failed, err)
}

func (p *sweepPass) commit(ctx context.Context) {
	if len(p.batch) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	began := time.Now()
	_, err := p.node.Server.Txn(p.node.AsRoot(ctx), &pb.TxnRequest{Success: p.batch})
	p.batch, p.size = nil, 0
	p.failed = cmp.Or(p.failed, err)

	wait.Sleep(ctx, time.Since(began))
	p.removing += time.Since(began)
}

// Removal returns the transaction that removes a key, or nil if the key is not garbage.
// A key may mean something in several namespaces, and must be unused in all of them.
func Removal(ctx context.Context, store mvcc.KV, key []byte) (*pb.TxnRequest, error) {
	var (
		candidates []keys.Key
		empty      []keys.Range
	)
	for k := range keys.ParseAny(string(key)) {
		space, name := k.Space, k.Name
		switch k.Type {
		case keys.FenceKey:
			candidates = append(candidates, k)
			empty = append(empty, keys.PrefixRange(space.Records(name)), keys.PrefixRange(space.Queue(name)))
		case keys.NoteKey:
			candidates = append(candidates, k)
			empty = append(empty, keys.KeyRange(space.Fence(name)), keys.PrefixRange(space.Queue(name)))
		case keys.LimitKey:
			candidates = append(candidates, k)
			empty = append(empty, keys.PrefixRange(space.Permits(name)))
		case keys.RecordKey: // the key only looks like a note; a record always has a fence
			empty = append(empty, keys.KeyRange(space.Fence(name)))
		}
	}
	if len(candidates) == 0 {
		return nil, nil
	}

	removal := &pb.TxnRequest{}
	for _, r := range empty {
		found, err := store.Range(ctx, []byte(r.From), []byte(r.To), mvcc.RangeOptions{Limit: 1, FastKeysOnly: true})
		if err != nil || len(found.KVs) > 0 {
			return nil, err
		}
		removal.Compare = append(removal.Compare, unchangedSince(0, r))
	}

	// The value shows whether fencelock has written the key.
	found, err := store.Range(ctx, key, nil, mvcc.RangeOptions{})
	if err != nil || len(found.KVs) == 0 || found.KVs[0].Lease != 0 {
		return nil, err
	}
	stored := found.KVs[0]
	switch candidates[0].Type {
	case keys.FenceKey:
		fence, err := keys.ParseFence(string(stored.Value))
		if err != nil || int64(fence.Token()) > stored.ModRevision { // a genuine token is never a future revision
			return nil, nil
		}
	case keys.LimitKey:
		// sim:reached sweep: a semaphore's limit is garbage
		if _, err := keys.ParseLimit(stored.Value); err != nil {
			return nil, nil
		}
	}

	removal.Compare = append(removal.Compare, unchangedSince(stored.ModRevision, keys.KeyRange(string(stored.Key))))
	remove := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: stored.Key}}
	removal.Success = []*pb.RequestOp{{Request: remove}}
	return removal, nil
}

// unchangedSince returns a compare that holds if no key in r was put after a revision. With
// revision 0, it holds if there is no key.
func unchangedSince(revision int64, r keys.Range) *pb.Compare {
	return &pb.Compare{
		Key: []byte(r.From), RangeEnd: []byte(r.To),
		Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision + 1},
	}
}
