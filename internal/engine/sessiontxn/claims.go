package sessiontxn

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Claim is a new claim.
type Claim struct {
	Entry queue.Entry // without a token
	Value keys.ClaimValue
	Lease clientv3.LeaseID
}

// NewEnqueue returns a write that puts the claim and reads what is ahead of it; see [Result.Position].
// It is not applied if the key exists, or if a semaphore has a different number of permits.
//
// For an exclusive lock, the client usually sends only the keys and values, and the member builds this transaction from
// them in [txnstream.ShortTxn.Txn]:
//
//	If    ModRevision(seal) = m, and CreateRevision(claim) = 0
//	Then  Put seal = a new transaction ID
//	      Put claim, attached to the session's lease
//	      Get the keys of the queue's last two claims, by create revision
//	Else  Get seal and seal/*
//
// The revision of that transaction is the claim's token. If the Get finds only the new claim, it holds the lock.
func NewEnqueue(c Claim) *Write {
	e := c.Entry
	w := NewWrite(Request{Locks: []string{e.Lock}, Enqueues: true, MayShareTxn: true})
	if e.Mode == keys.Exclusive { // the common case has a short form, in which only the key and the value are sent
		w.short = &txnstream.ShortTxn{Lease: int64(c.Lease), Claim: e.Key, Value: e.Encode(c.Value)}
		return w
	}

	ifs, put := e.Enqueue(e.Key, c.Value, c.Lease)
	w.If, w.Then = ifs, []clientv3.Op{put, e.AfterEnqueue()}
	return w
}

// NewEnqueueIfFree is like [NewEnqueue], for a caller that will not wait and has found the queue free at the revision
// freeAt. An exclusive claim is put only if no other claim has arrived since.
func NewEnqueueIfFree(c Claim, freeAt int64) *Write {
	e := c.Entry
	ifs, put := e.Enqueue(e.Key, c.Value, c.Lease)
	if e.Mode == keys.Exclusive { // if the queue is still empty, the key is absent too
		ifs = []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(e.Prefix()), "<", freeAt+1).WithPrefix()}
	}
	then := []clientv3.Op{put, e.AfterEnqueue()}
	return NewWrite(Request{Locks: []string{e.Lock}, If: ifs, Then: then, Enqueues: true, MayConflict: true})
}

// Position returns the position of the claim that an applied write has put. If the response was lost, or does
// not show the position, known is false, and the caller has to read the queue.
func (r Result) Position(e queue.Entry) (pos queue.Position, known bool) {
	switch {
	case r.uncontended:
		return queue.Position{Revision: r.Revision}, true
	case r.Responses == nil:
		return queue.Position{}, false
	}
	return e.PositionAfterEnqueue(r.Responses[1], r.Revision)
}

// NewDelete returns a write that deletes a claim if the claim is unchanged. It is applied at most once even
// without a seal, and works in a full store. If the cluster refuses it, the write fails but the committer keeps
// retrying the delete. onDone is called when the claim is gone or the session is over.
func NewDelete(lock, key string, token fencing.Token, onDone func()) *Write {
	w := NewWrite(Request{Locks: []string{lock}, MayShareTxn: true})
	w.short = &txnstream.ShortTxn{Claim: key, Token: int64(token)}
	w.onDone = onDone
	return w
}
