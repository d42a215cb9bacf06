package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A full store refuses every transaction that contains a put, so a purge can neither take a
// lock nor close a fence. Instead, one transaction deletes all of a lock's keys at once:
//
//	If    the lock has no claim, and its fence has not changed since the purge began
//	Then  Delete the records, the fence, its notes and the request IDs
//
// No reader sees a partial set of records. An Update without a claim that has already read them
// finds the fence gone, and starts over. Every write of a record also puts the fence, so a late
// duplicate of the transaction deletes nothing that was written after the purge began.
//
// A forced purge deletes the claims as well. Every operation with a token checks that its claim
// exists, so the holder is refused from then on. The first attempt tolerates claims that are older
// than the purge. If the lock has been used since, the purge retries with another condition, which
// a duplicate also cannot meet once the purge is over:
//
//   - If the lock has a holder, that holder's claim must still exist. The transaction deletes the
//     claim, and tokens are not reused. Comparing the fence would never succeed against a busy holder.
//   - Otherwise, the original condition applies, at the revision at which the last attempt failed.
//
// Unless the store is full, the same transaction puts a break record for each claim that was read
// just before.
//
// A lock with more than purgeKeys records and request IDs is too large for one transaction, which would block all
// other writes. Its transaction has the same conditions, but only closes the lock. The records, and after them
// the IDs, are then deleted in batches, each on condition that the lock is still closed:
//
//   - The purge puts a claim of its own into the empty queue, so no token passes the fence, and no reader sees
//     a partial set of records. The claim has no lease, and is deleted together with the fence in the last
//     batch. An interrupted purge therefore leaves the lock closed until the next purge finishes the work.
//   - In a full store the purge cannot put that claim, but nobody else can take the lock either. It
//     deletes the fence instead, without which an Update reads nothing unless it holds the lock.
//     The alarm is not cleared while there are records without a fence; see checkPurges.
//
// The closing transaction also requires that one of the records or IDs still exists, so that a late duplicate
// does not close the lock again. If that ID has just expired, the purge measures the lock again.

const (
	// A batch is committed once it has purgeBatch locks (etcd allows 128 operations per transaction, and measure needs three for each),
	// or once it covers purgeKeys keys, because other writes have to wait for it.
	purgeBatch = 40
	purgeKeys  = 5_000

	// purgeClaim is the key suffix of the claim that closes a large lock.
	purgeClaim = "purge"

	// forceAttempts limits the attempts to purge a lock whose holders keep changing.
	forceAttempts = 10

	// recordedClaims is how many claims in a queue get a break record, oldest first. These records
	// share the limit of 128 operations with the batch that they are nested in.
	recordedClaims = 64
)

// Purge selects the locks to delete.
type Purge struct {
	Space  keys.Space
	Name   string // selects the lock and the semaphore of this name
	Prefix bool   // treat Name as a prefix
	Force  bool   // also delete claims

	Break keys.BreakValue // what the claims' owners are told; members set the User
}

// Purged is the result of a purge.
type Purged struct {
	Keys, Records int64    // how many keys and records were deleted
	InUse         []string // the locks and semaphores that were skipped, sorted
}

// Purge deletes the records, request IDs, fences and limits of locks and semaphores, even if the store is full.
// If it fails, it still returns what it is known to have deleted, and it is safe to run again.
func (c *Client) Purge(ctx context.Context, p Purge) (Purged, error) {
	announcement, _ := json.Marshal(keys.Purge{Namespace: p.Space.String(), Name: p.Name, Prefix: p.Prefix, Force: p.Force}) // cannot fail
	now, err := read(ctx, c, "start the purge", func(ctx context.Context) (*clientv3.GetResponse, error) {
		ctx = metadata.AppendToOutgoingContext(ctx, keys.PurgeHeader, string(announcement)) // members record this in the history
		return c.etcd.Get(ctx, p.Space.Fence(p.Name), clientv3.WithCountOnly())
	})
	if err != nil {
		return Purged{}, explainRights(err)
	}

	run := purgeRun{Purge: p, client: c, began: now.Header.Revision, inUse: map[target]bool{}}
	err = run.all(ctx)

	for t := range run.inUse {
		run.done.InUse = append(run.done.InUse, t.name)
	}
	slices.Sort(run.done.InUse)
	run.done.InUse = slices.Compact(run.done.InUse)
	return run.done, explainRights(err)
}

// explainRights replaces the usual advice to log in as root, because a purge does not require root.
func explainRights(err error) error {
	for _, refusal := range []error{rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty} {
		if errors.Is(err, refusal) {
			return fmt.Errorf("only an administrator, or a user who may write all of these locks, may purge them: "+
				"log in as one with --user (%w)", refusal)
		}
	}
	return err
}

// target is a unit of deletion: a lock, a semaphore or a single key.
type target struct {
	kind targetKind
	name string // the name of the lock or semaphore, or the key itself
}

type targetKind int

const (
	wholeLock targetKind = iota
	wholeSemaphore
	singleKey
)

type purgeRun struct {
	Purge
	client *Client
	began  int64 // the store's revision when the purge began
	full   bool  // the store has refused a put

	batch []target
	keys  int // the number of keys seen since the last commit
	inUse map[target]bool
	done  Purged
}

func (r *purgeRun) all(ctx context.Context) error {
	if !r.Prefix {
		r.batch = []target{{wholeLock, r.Name}, {wholeSemaphore, r.Name}}
		return r.commit(ctx)
	}

	for _, keyRange := range r.Space.Ranges(r.Name) {
		err := r.client.eachKey(ctx, keyRange, true, func(kv *mvccpb.KeyValue) error { return r.add(ctx, string(kv.Key)) })
		if err != nil {
			return err
		}
		if err := r.commit(ctx); err != nil { // the next scan need not see the fences of these records
			return err
		}
	}
	return nil
}

// add finds the target that a key belongs to, and adds it to the batch.
func (r *purgeRun) add(ctx context.Context, key string) error {
	parsed := r.Space.Parse(key)
	t := target{singleKey, key}
	switch parsed.Type {
	case keys.RecordKey, keys.FenceKey, keys.NoteKey, keys.RequestKey, keys.ClaimKey:
		t = target{wholeLock, parsed.Name}
	case keys.PermitKey, keys.LimitKey:
		t = target{wholeSemaphore, parsed.Name}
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
	var pending []attempt
	for _, t := range r.batch {
		pending = append(pending, attempt{target: t, revision: r.began})
	}
	r.batch, r.keys = nil, 0

	for n := 0; len(pending) > 0 && n < forceAttempts; n++ {
		measured, err := r.measure(ctx, pending)
		if err != nil {
			return err
		}
		pending, err = r.delete(ctx, measured)
		if err != nil {
			return err
		}
	}

	for _, a := range pending {
		r.inUse[a.target] = true
	}
	return nil
}

// attempt is a target, and what must still be true of it when it is deleted.
type attempt struct {
	target
	revision int64            // the target must not have been written after this revision
	holder   *mvccpb.KeyValue // if not nil, the only condition is that this claim exists
	witness  *mvccpb.KeyValue // a record or request ID of a large lock; nil for all other targets
}

// measure marks the large locks among the attempts. It finishes deleting any lock that an earlier
// purge closed, and returns the remaining attempts.
func (r *purgeRun) measure(ctx context.Context, batch []attempt) (rest []attempt, _ error) {
	first := func(prefix string) clientv3.Op {
		return clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithLimit(1))
	}

	var gets []clientv3.Op
	for _, a := range batch {
		if a.kind == wholeLock {
			claim := clientv3.OpGet(r.ownClaim(a.name), clientv3.WithKeysOnly())
			gets = append(gets, first(r.Space.Records(a.name)), first(r.Space.Requests(a.name)), claim)
		}
	}
	if len(gets) == 0 {
		return batch, nil
	}

	resp, err := read(ctx, r.client, "count records", func(ctx context.Context) (clientv3.OpResponse, error) {
		return r.client.etcd.Do(ctx, clientv3.OpTxn(nil, gets, nil))
	})
	if err != nil {
		return nil, err
	}

	results := resp.Txn().Responses
	for _, a := range batch {
		if a.kind == wholeLock {
			records, requests, claims := results[0].GetResponseRange(), results[1].GetResponseRange(), results[2].GetResponseRange().Kvs
			results = results[3:]
			if len(claims) > 0 {
				if err := r.deleteClosed(ctx, a.target, claims[0].CreateRevision); err != nil {
					return nil, err
				}
				continue
			}
			if records.Count+requests.Count > purgeKeys {
				a.witness = slices.Concat(records.Kvs, requests.Kvs)[0]
			}
		}
		rest = append(rest, a)
	}
	return rest, nil
}

func (r *purgeRun) ownClaim(lock string) string { return r.Space.Queue(lock) + purgeClaim }

// errOpened means that someone broke the purge's claim, or took a lock that was closed without a claim.
var errOpened = errors.New("the lock was opened during its purge")

// deleteClosed deletes the records and request IDs of a closed lock in batches, and then its other keys. token is
// the token of the purge's claim, or 0 if the store was too full to put one.
func (r *purgeRun) deleteClosed(ctx context.Context, lock target, token int64) error {
	fence, claim := r.Space.Fence(lock.name), r.ownClaim(lock.name)
	closed := []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(claim), "=", token)}
	if token == 0 {
		noClaims := clientv3.Compare(clientv3.CreateRevision(r.Space.Queue(lock.name)), "=", 0).WithPrefix()
		closed = []clientv3.Cmp{noClaims, clientv3.Compare(clientv3.CreateRevision(fence), "=", 0)}
	}

	records := r.Space.Records(lock.name)
	commit := func(ops ...clientv3.Op) error {
		deleting, cancel := context.WithTimeout(ctx, r.client.timeout)
		defer cancel()
		resp, err := r.client.etcd.Txn(deleting).If(closed...).Then(ops...).Commit()
		if err != nil {
			return r.client.explain("delete keys", err, mayWrite)
		}
		if !resp.Succeeded {
			return errOpened
		}

		for i, op := range resp.Responses {
			deleted := op.GetResponseDeleteRange().GetDeleted()
			r.done.Keys += deleted
			if strings.HasPrefix(string(ops[i].KeyBytes()), records) {
				r.done.Records += deleted
			}
		}
		return nil
	}

	deleteBelow := func(prefix string) error {
		left, seen := keys.PrefixRange(prefix), 0
		err := r.client.eachKey(ctx, left, true, func(kv *mvccpb.KeyValue) error {
			seen++
			if seen%purgeKeys != 0 {
				return nil
			}
			from := left.From
			left.From = string(kv.Key) + "\x00"
			return commit(clientv3.OpDelete(from, clientv3.WithRange(left.From)))
		})
		if err != nil {
			return err
		}
		return commit(clientv3.OpDelete(left.From, clientv3.WithRange(left.To)))
	}

	err := deleteBelow(records)
	if err == nil {
		err = deleteBelow(r.Space.FenceNotes(lock.name))
	}
	if err == nil {
		open := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete(claim)}, nil) // nested, so that it is not counted
		err = commit(clientv3.OpDelete(fence), open)
	}

	if errors.Is(err, errOpened) {
		r.inUse[lock] = true
		return nil
	}
	return err
}

// delete executes the attempts, and returns those that are to be made again.
func (r *purgeRun) delete(ctx context.Context, batch []attempt) (retries []attempt, err error) {
	if len(batch) == 0 {
		return nil, nil
	}

	records, err := r.breakRecords(ctx, batch)
	if err != nil {
		return nil, err
	}
	var deletions []clientv3.Op
	for _, a := range batch {
		deletions = append(deletions, r.deletion(a, records[a.target]))
	}

	deleting, cancel := context.WithTimeout(ctx, r.client.timeout)
	defer cancel()
	resp, err := r.client.etcd.Txn(urgent(deleting)).Then(deletions...).Commit()
	if errors.Is(err, rpctypes.ErrNoSpace) && !r.full {
		r.full = true
		return r.delete(ctx, batch)
	}
	if errors.Is(err, rpctypes.ErrRequestTooLarge) && len(batch) > 1 {
		for _, a := range batch { // members let root read a queue of any size only in a request with few ranges
			retry, err := r.delete(ctx, []attempt{a})
			if err != nil {
				return nil, err
			}
			retries = append(retries, retry...)
		}
		return retries, nil
	}
	if err != nil {
		return nil, r.client.explain("delete keys", err, mayWrite)
	}

	token := resp.Header.Revision
	if r.full {
		token = 0
	}
	for i, a := range batch {
		switch result := resp.Responses[i].GetResponseTxn(); {
		case result.Succeeded:
			for _, op := range result.Responses {
				r.done.Keys += op.GetResponseDeleteRange().GetDeleted()
			}
			if a.witness != nil {
				if err := r.deleteClosed(ctx, a.target, token); err != nil {
					return nil, err
				}
			} else if a.kind == wholeLock {
				r.done.Records += result.Responses[0].GetResponseDeleteRange().Deleted
			}
		case a.witness != nil && result.Responses[1].GetResponseRange().Count == 0:
			a.witness = nil
			retries = append(retries, a)
		case a.kind != singleKey && !r.Force:
			r.inUse[a.target] = true
		case a.kind != singleKey:
			retry := attempt{target: a.target, revision: resp.Header.Revision}
			if oldest := result.Responses[0].GetResponseRange().Kvs; len(oldest) > 0 {
				retry.holder = oldest[0]
			}
			retries = append(retries, retry)
		}
	}
	return retries, nil
}

// breakRecords reads the claims that a forced purge is about to delete, and returns the operations that
// record their breaks. Each applies only if its claim still exists.
func (r *purgeRun) breakRecords(ctx context.Context, batch []attempt) (map[target][]clientv3.Op, error) {
	if !r.Force || r.full {
		return nil, nil
	}

	records := map[target][]clientv3.Op{}
	lease := clientv3.NoLease
	for _, a := range batch {
		queue := r.Space.Queue(a.name)
		if a.kind == wholeSemaphore {
			queue = r.Space.Permits(a.name)
		} else if a.kind == singleKey {
			continue
		}

		claims, err := read(ctx, r.client, "read claims", func(ctx context.Context) (*clientv3.GetResponse, error) {
			return r.client.etcd.Get(ctx, queue, clientv3.WithPrefix(), clientv3.WithKeysOnly(),
				clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend), clientv3.WithLimit(recordedClaims))
		})
		if err != nil {
			return nil, err
		}
		if len(claims.Kvs) > 0 && lease == clientv3.NoLease {
			if lease, err = r.grantBreakLease(ctx); err != nil || r.full {
				return nil, err
			}
		}

		for _, claim := range claims.Kvs {
			key := r.Space.Break(a.name, a.kind == wholeSemaphore, fencing.Token(claim.CreateRevision))
			exists := clientv3.Compare(clientv3.CreateRevision(string(claim.Key)), "=", claim.CreateRevision)
			put := clientv3.OpPut(key, r.Break.Encode(), clientv3.WithLease(lease))
			records[a.target] = append(records[a.target], clientv3.OpTxn([]clientv3.Cmp{exists}, []clientv3.Op{put}, nil))
		}
	}
	return records, nil
}

// urgent tells members that a request frees locks, so that they admit it even when they are overloaded.
func urgent(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, keys.RequestClass, keys.ClassUrgent)
}

// grantBreakLease returns a lease for break records, or sets r.full if the store is full.
func (r *purgeRun) grantBreakLease(ctx context.Context) (clientv3.LeaseID, error) {
	granted, err := read(ctx, r.client, "grant a lease", func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return r.client.etcd.Grant(urgent(ctx), int64(keys.BreakTTL.Seconds()))
	})
	if errors.Is(err, rpctypes.ErrNoSpace) {
		r.full = true
		return clientv3.NoLease, nil
	}
	if err != nil {
		return clientv3.NoLease, err
	}
	return granted.ID, nil
}

// deletion returns the transaction for one attempt. For a lock, the transaction deletes the records first, or
// closes the lock if it is large. If its conditions fail for a lock or a semaphore, it reads the oldest claim
// and the witness.
func (r *purgeRun) deletion(a attempt, breakRecords []clientv3.Op) clientv3.Op {
	space, name := r.Space, a.name
	unchanged := func(key string) clientv3.Cmp { return clientv3.Compare(clientv3.ModRevision(key), "<", a.revision+1) }
	below := func(prefix string) clientv3.Op { return clientv3.OpDelete(prefix, clientv3.WithPrefix()) }

	ifUnused := func(queue, written string, deletes ...clientv3.Op) clientv3.Op {
		var conditions []clientv3.Cmp
		switch {
		case !r.Force:
			conditions = []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(queue), "=", 0).WithPrefix(), unchanged(written)}
		case a.holder == nil:
			noNewClaim := clientv3.Compare(clientv3.CreateRevision(queue), "<", a.revision+1).WithPrefix()
			conditions = []clientv3.Cmp{noNewClaim, unchanged(written)}
		default:
			conditions = []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(string(a.holder.Key)), "=", a.holder.CreateRevision)}
		}
		reads := []clientv3.Op{clientv3.OpGet(queue, append(clientv3.WithFirstCreate(), clientv3.WithKeysOnly())...)}
		if w := a.witness; w != nil {
			conditions = append(conditions, clientv3.Compare(clientv3.CreateRevision(string(w.Key)), "=", w.CreateRevision))
			reads = append(reads, clientv3.OpGet(string(w.Key), clientv3.WithCountOnly()))
		}

		if len(breakRecords) > 0 { // etcd evaluates their compares before it deletes anything
			deletes = append(deletes, clientv3.OpTxn(nil, breakRecords, nil))
		}
		return clientv3.OpTxn(conditions, deletes, reads)
	}

	switch {
	case a.witness != nil && r.full:
		return ifUnused(space.Queue(name), space.Fence(name), below(space.Queue(name)), clientv3.OpDelete(space.Fence(name)))
	case a.witness != nil:
		queue, own := keys.PrefixRange(space.Queue(name)), r.ownClaim(name)
		const reason = `its records are being purged; if "fencelock store purge" was interrupted, run it again`
		value := keys.ClaimValue{Claimant: keys.Claimant{Owner: r.Break.By, Reason: reason}, Mode: keys.Exclusive, Since: time.Now()}
		return ifUnused(queue.From, space.Fence(name), clientv3.OpPut(own, value.Encode()), // no delete may include this key
			clientv3.OpDelete(queue.From, clientv3.WithRange(own)), clientv3.OpDelete(own+"\x00", clientv3.WithRange(queue.To)))
	case a.kind == wholeLock:
		return ifUnused(space.Queue(name), space.Fence(name),
			below(space.Records(name)), clientv3.OpDelete(space.Fence(name)), below(space.FenceNotes(name)), below(space.Queue(name)))
	case a.kind == wholeSemaphore:
		return ifUnused(space.Permits(name), space.Limit(name), clientv3.OpDelete(space.Limit(name)), below(space.Permits(name)))
	}

	conditions := []clientv3.Cmp{unchanged(name)}
	if typ := space.Parse(name).Type; typ == keys.SealKey || typ == keys.BreakKey {
		// A session needs its seal for all its locks, whatever their names, and the owner of a broken
		// claim needs the break record. Both keys expire with their leases.
		conditions = append(conditions, clientv3.Compare(clientv3.LeaseValue(name), "=", clientv3.NoLease))
	}
	return clientv3.OpTxn(conditions, []clientv3.Op{clientv3.OpDelete(name)}, nil)
}
