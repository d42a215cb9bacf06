package kvstore

import (
	"cmp"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
)

// The goroutines of a holder share its fence, so the fence's revision says little about the records that any one of
// them has read. An update through owned handles therefore depends only on the records that it has read:
//
//   - Its first read pins a revision. A later read that finds a fence has moved is repeated at that revision, so the
//     function sees a consistent state, even if the update never commits.
//   - Its commit checks that nothing the function has seen has changed, so the function appears to have run at commit time.
//
// No goroutine waits for another's update function, which might be slow or might in turn be waiting for that goroutine.
// A delegated handle cannot work this way: it needs the compare on the fence to apply each write only once.

// pin returns the revision of the update's first read, and reports whether anything was written between that
// read and the current one, which found the given fences at the given revision.
func (txs *Txs) pin(revision int64, fences sessiontxn.Result) (first int64, moved bool) {
	txs.mu.Lock()
	defer txs.mu.Unlock()
	if txs.err == errEnded {
		return 0, false
	}
	txs.revision = cmp.Or(txs.revision, revision)
	return txs.revision, !txs.sameFences(fences)
}

// atRevision returns the same reads for a past revision.
func atRevision(gets []clientv3.Op, revision int64) (past []clientv3.Op) {
	for _, get := range gets {
		key, end := string(get.KeyBytes()), string(get.RangeBytes())
		past = append(past, clientv3.OpGet(key, clientv3.WithRange(end), clientv3.WithRev(revision)))
	}
	return past
}

// unchanged returns compares that hold as long as nothing that the function has seen has changed. It returns
// false if they do not fit in one transaction, which needs up to two more compares per lock.
func (txs *Txs) unchanged() (compares []clientv3.Cmp, ok bool) {
	txs.mu.Lock()
	defer txs.mu.Unlock()

	for _, key := range slices.Sorted(maps.Keys(txs.used)) {
		compares = append(compares, modRevisionIs(key, txs.used[key]))
	}
	for _, key := range slices.Sorted(maps.Keys(txs.absent)) {
		compares = append(compares, modRevisionIs(key, 0))
	}
	for _, prefix := range slices.Sorted(maps.Keys(txs.listed)) { // no record was added
		compares = append(compares, clientv3.Compare(clientv3.ModRevision(prefix), "<", txs.revision+1).WithPrefix())
	}
	return compares, len(compares)+2*len(txs.locks) <= kv.MaxChanges
}
