// Package maintenance keeps a member's store and its Raft log small:
//
//   - [Sweep] removes unused fences and expired request IDs.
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
//	a request ID               if its revision is as old as its value asks; see expiry.go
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
	// multiple of the duration of the last scan, so scanning takes at most 5 % of one core. Work that
	// grows with the rate of request IDs earns no rest, or the sweep could not keep up with them.
	sweepPause = time.Second
	sweepRest  = 20

	// maxIdle is the longest time between two passes over a store that has request IDs, and does not change.
	maxIdle = time.Hour

	// A commit has at most sweepBatch removals. Its size is at most sweepBytes or half of the largest
	// request, unless a single removal exceeds that. A removal has compares for each namespace
	// in which its key means something, so a user can make it a hundred times the usual size.
	// After each commit, the sweep pauses for as long as it took.
	sweepBatch = 200
	sweepBytes = 256 << 10

	// requestBatch replaces sweepBatch for request IDs. Their removals are simpler, and every update may leave one.
	requestBatch = 1000

	// commitTimeout limits one commit.
	commitTimeout = 5 * time.Second
)

// Sweep removes garbage whenever the member is the leader, until ctx ends. retention and
// maxRequestBytes are the member's settings.
func Sweep(ctx context.Context, n *node.Node, retention time.Duration, maxRequestBytes int) {
	s := sweeper{node: n, ages: ageCounter{node: n}, age: min(garbageAge, retention), maxSize: min(sweepBytes, maxRequestBytes/2)}
	step := func() error { return s.step(ctx) }

	for wait.Sleep(ctx, sweepPause) {
		err := n.Attach(func() error { return n.Catch(step) })
		if errors.Is(err, node.ErrStopping) || ctx.Err() != nil {
			return
		}

		if err != nil {
			if n.IsLeader() { // otherwise the next leader removes the garbage
				n.Log.Warn("some unused fences or expired request IDs were not removed this time", zap.Error(err))
			}
			s.restUntil = time.Now().Add(max(s.age, time.Until(s.restUntil)))
		}
	}
}

// sweeper is what the sweep keeps from one pass to the next.
type sweeper struct {
	node    *node.Node
	age     time.Duration // garbageAge, or the retention; also the time between two saves of the ages
	maxSize int           // maximum size of a commit, in bytes

	ages      ageCounter
	requests  shortest  // from the last complete scan; has no groups if that found no request IDs
	clean     int64     // a revision at which there was no garbage,
	cleanFor  time.Time // and, if there were request IDs, when the first of them expires
	restUntil time.Time
}

// step counts the time that has passed. On the leader, it then saves the count and makes a pass, if they are due.
func (s *sweeper) step(ctx context.Context) error {
	if err := s.ages.tick(ctx); err != nil {
		return err
	}
	if !s.node.IsLeader() {
		return nil
	}

	if len(s.requests.groups) > 0 && time.Since(s.ages.saved) >= s.age {
		// A full store refuses the save, and removals must go on all the same. The count goes on in memory.
		if revision, err := s.ages.save(ctx); err != nil {
			s.node.Log.Debug("the ages of request IDs were not saved this time", zap.Error(err))
		} else if revision == s.clean+1 {
			s.clean = revision
		}
	}

	began, revision := time.Now(), s.node.Server.KV().Rev()
	expiring := len(s.requests.groups) > 0 && !began.Before(s.cleanFor)
	if began.Before(s.restUntil) || (revision == s.clean && !expiring) {
		return nil
	}

	pass := sweepPass{sweeper: s, found: shortest{through: revision, groups: map[int64]time.Duration{}}, soonest: maxIdle}
	err := pass.run(ctx)
	s.restUntil = time.Now().Add(sweepRest * (time.Since(began) - pass.working))
	if err != nil {
		return err
	}

	s.clean, s.cleanFor = 0, began.Add(pass.soonest)
	if pass.young == 0 {
		s.clean = revision
	}
	if len(s.requests.groups) == 0 && s.ages.stored != 0 {
		return s.ages.discard(ctx)
	}
	return nil
}

// sweepPass is one pass over all keys.
type sweepPass struct {
	*sweeper

	found   shortest      // the request IDs seen so far
	soonest time.Duration // none of those that stay expires before this time has passed

	young   int             // keys skipped because they are younger than garbageAge
	batch   []*pb.RequestOp // removals that have not been committed yet
	size    int             // size of batch, in bytes
	failed  error           // the first commit error
	working time.Duration   // time spent on new and expired request IDs, on commits, and on the pauses after them
}

// run makes the pass, and returns the first error. It continues after a failed commit, so that one
// key cannot prevent the removal of the keys after it.
func (p *sweepPass) run(ctx context.Context) error {
	seen := 0
	all := keys.Range{From: "\x00"} // etcd's index treats an empty end as unbounded
	err := p.node.EachKey(ctx, all, 0, func(key *mvccpb.KeyValue) error {
		seen++
		if seen%requestBatch == 0 && time.Since(p.ages.ticked) >= sweepPause { // the count goes on during a long pass
			if err := p.ages.tick(ctx); err != nil {
				return err
			}
		}

		find, limit := p.unused, sweepBatch
		if keys.MayBeRequest(key.Key) {
			find, limit = p.expired, requestBatch
		}
		removal, err := find(ctx, key)
		if err != nil || removal == nil {
			return err
		}

		op := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: removal}}
		size := proto.Size(op)
		if len(p.batch) >= limit || p.size+size > p.maxSize {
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
		p.requests = p.found
	}
	return cmp.Or(p.failed, err)
}

// unused returns the removal of a fence, a note or a limit, or nil if the key stays.
func (p *sweepPass) unused(ctx context.Context, key *mvccpb.KeyValue) (*pb.TxnRequest, error) {
	removal, err := Removal(ctx, p.node.Server.KV(), key.Key, p.ages.of)
	if removal != nil && p.ages.of(key.ModRevision) < p.age && p.young < youngGarbage {
		p.young++
		return nil, nil
	}
	return removal, err
}

// expired returns the removal of a request ID, or nil if the key stays. It reads an ID's value when it first sees it, and
// again when it may have expired.
func (p *sweepPass) expired(ctx context.Context, key *mvccpb.KeyValue) (removal *pb.TxnRequest, err error) {
	age, remember := p.ages.of(key.ModRevision), p.requests.of(key.ModRevision)
	if age >= remember {
		defer func(began time.Time) {
			if removal != nil || key.ModRevision > p.requests.through { // this happens only once for each ID
				p.working += time.Since(began)
			}
		}(time.Now())

		if remember, err = timeToRemember(ctx, p.node.Server.KV(), key.Key); err != nil || remember == 0 {
			return nil, err
		}
	}

	p.found.note(key.ModRevision, remember)
	if age < remember {
		p.soonest = min(p.soonest, remember-age)
		return nil, nil
	}
	return Removal(ctx, p.node.Server.KV(), key.Key, p.ages.of)
}

// timeToRemember reads for how long a request ID must be remembered. It returns 0 if the key holds no such thing.
func timeToRemember(ctx context.Context, store mvcc.KV, key []byte) (time.Duration, error) {
	for k := range keys.ParseAny(string(key)) {
		if k.Type != keys.RequestKey {
			continue
		}
		found, err := store.Range(ctx, key, nil, mvcc.RangeOptions{})
		if err != nil || len(found.KVs) == 0 {
			return 0, err
		}
		request, _ := keys.ParseRequest(found.KVs[0].Value)
		return request.Remember, nil
	}
	return 0, nil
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
	p.working += time.Since(began)
}

// Removal returns the transaction that removes a key, or nil if the key is not garbage.
// A key may mean something in several namespaces, and must be unused in all of them.
// ageOf returns a lower bound of a revision's age.
func Removal(ctx context.Context, store mvcc.KV, key []byte, ageOf func(revision int64) time.Duration) (*pb.TxnRequest, error) {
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
		case keys.RequestKey:
			candidates = append(candidates, k)
		case keys.RecordKey: // the key only looks like a note or a request ID; a record always has a fence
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
	case keys.RequestKey:
		request, err := keys.ParseRequest(stored.Value)
		if err != nil || ageOf(stored.ModRevision) < request.Remember {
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
