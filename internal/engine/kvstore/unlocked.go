package kvstore

// This file has the update for a caller without claims.

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/session"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// UpdateUnlocked is one run of an update for a caller without claims. It reports a conflict if one of the
// locks has a claim at any read or at the commit, or if anything was written in between. The commit
// makes the fences of the changed records refuse all tokens that were issued before the first read.
//
// A lock without a fence also conflicts, because a fence that was created and removed in between would look
// like one that never existed.
//
// The reads use ctx. The commit uses caller instead, because the committer can still find out what was applied after the session has ended.
func UpdateUnlocked(ctx, caller context.Context, s *session.Lifetime, locks []string, fn func(txs *Txs) error) (conflict bool, err error) {
	txs := newUnlockedTxs(ctx, s.Core, locks)
	conflict, err = txs.run(func(txs *Txs) error {
		err := fn(txs)
		if err == nil && txs.isBlind() {
			_, err = txs.read()
		}
		return err
	})
	if conflict || err != nil || txs.changes == 0 {
		return conflict, err
	}

	resp, err := commit(caller, s, txs.unlockedCommit(txs.revision))
	if err == nil && resp.Applied {
		fencing.Progress(caller)
	}
	// sim:reached update: it commits without a lock; if resp.Applied
	// sim:reached update: a commit without a lock conflicts; if err == nil && !resp.Applied
	// sim:reached update: UpdateAll commits without locks; if resp.Applied && len(locks) > 1
	return err == nil && !resp.Applied, err
}

// newUnlockedTxs returns the state of an update whose reads conflict if one of the locks has a claim, or has no fence.
func newUnlockedTxs(ctx context.Context, c *core.Core, locks []string) *Txs {
	op := "update " + quote(locks)
	var fences []clientv3.Op
	for _, lock := range locks {
		fences = append(fences, clientv3.OpGet(c.Space.Fence(lock)))
	}

	txs := newTxs(c, locks)
	txs.source = func(gets ...clientv3.Op) (sessiontxn.Result, error) {
		resp, err := sendRead(ctx, c, sessiontxn.Request{Op: op, Locks: locks, If: txs.free(c.Space), Then: slices.Concat(gets, fences)})
		for i := range locks {
			resp.Applied = resp.Applied && resp.First(len(gets)+i) != nil
		}
		return resp, err
	}
	return txs
}

// unlockedCommit returns the commit of an update without claims. It closes the fences at a revision, which must lie
// between their last changes and now.
func (txs *Txs) unlockedCommit(revision int64) sessiontxn.Request {
	space := txs.core.Space
	req := sessiontxn.Request{Op: "update " + quote(txs.locks), Locks: txs.locks, If: txs.free(space), MayConflict: true}
	closed := string(keys.Closed(fencing.Token(revision)))
	for _, tx := range txs.all {
		fence := space.Fence(tx.lock)
		req.If = append(req.If, modRevisionIs(fence, tx.fence))
		if ops := tx.ops(); len(ops) > 0 {
			req.Then = append(append(req.Then, ops...), clientv3.OpPut(fence, closed))
		}
	}
	return req
}

// free returns compares that hold while the update's locks have no claims.
func (txs *Txs) free(space keys.Space) (compares []clientv3.Cmp) {
	for _, lock := range txs.locks {
		compares = append(compares, clientv3.Compare(clientv3.CreateRevision(space.Queue(lock)), "=", 0).WithPrefix())
	}
	return compares
}
