package kvstore

import (
	"cmp"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The goroutines of a holder share its fence, so the fence's revision says little about the records that one of them has
// read. An update of owned handles therefore depends on those records alone:
//
//   - Its first read pins a revision. If a later one finds that a fence has moved, it is repeated at that revision. So the
//     function sees one state, even if the update never commits.
//   - Its commit compares that what the function has seen is still the same. So it is as if the function had run at the commit.
//
// No goroutine waits for another one's function, which may be slow, or wait for that goroutine in turn. A delegated
// handle has no such choice: it needs the compare of the fence to apply each write only once.

// pin returns the revision of the update's first read, and whether anything was written between that read and another one,
// which has found these fences at a revision.
func (txs *Txs) pin(revision int64, fences Response) (first int64, moved bool) {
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
		past = append(past, clientv3.OpGet(string(get.KeyBytes()), clientv3.WithRange(string(get.RangeBytes())), clientv3.WithRev(revision)))
	}
	return past
}

// unchanged returns compares that hold while all that the function has seen is as it was. It returns
// false if they are too many for a transaction, which has up to two more for each lock.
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
	return compares, len(compares)+2*len(txs.locks) <= MaxChanges
}
