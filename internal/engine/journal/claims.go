package journal

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Claims are new claims that join their queues at one revision.
type Claims struct {
	Locks   []string
	Entries []queue.Entry // one for each lock, without a token
	Value   keys.ClaimValue
	Lease   clientv3.LeaseID
}

// NewEnqueue returns a write that puts the claims and reads what is ahead of them; see [Result.Position].
// It is not applied if one of the keys exists, or if a semaphore has a different number of permits.
func NewEnqueue(c Claims) *Write {
	w := NewWrite(Request{Locks: c.Locks, Enqueues: true, Independent: true})
	if e := c.Entries[0]; len(c.Entries) == 1 && e.Mode == keys.Exclusive {
		w.step = &txnstream.Step{Lease: int64(c.Lease), Claim: e.Key, Value: e.Encode(c.Value)}
		return w
	}

	for _, e := range c.Entries {
		ifs, put := e.Enqueue(e.Key, c.Value, c.Lease)
		w.addClaim(e, ifs, put)
	}
	return w
}

// NewEnqueueIfFree is like [NewEnqueue], for queues that were free at the revision freeAt. Exclusive claims
// are put only if no other claim has arrived since.
func NewEnqueueIfFree(c Claims, freeAt int64) *Write {
	w := NewWrite(Request{Locks: c.Locks, Enqueues: true, Optimistic: true})
	for _, e := range c.Entries {
		ifs, put := e.Enqueue(e.Key, c.Value, c.Lease)
		if e.Mode == keys.Exclusive { // if the queue is still empty, the key is absent too
			ifs = []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(e.Prefix()), "<", freeAt+1).WithPrefix()}
		}
		w.addClaim(e, ifs, put)
	}
	return w
}

// addClaim adds the put of a claim, followed by a read of the claim's place in its queue.
func (r *Request) addClaim(e queue.Entry, ifs []clientv3.Cmp, put clientv3.Op) {
	ops := []clientv3.Op{put, e.Place(0)}
	if len(r.Locks) > 1 { // a flat transaction could exceed etcd's limit of 128 operations
		ops = []clientv3.Op{clientv3.OpTxn(nil, ops, nil)}
	}

	r.If = append(r.If, ifs...)
	r.Then = append(r.Then, ops...)
}

// Position returns the position of the claims that an applied write has put. If the response was lost, known
// is false, and the caller has to read the queues.
func (r Result) Position(entries []queue.Entry) (at queue.Position, known bool) {
	if r.uncontended {
		return queue.Position{Revision: r.Revision}, true
	}
	if r.Responses == nil {
		return queue.Position{}, false
	}

	for i, e := range entries {
		responses := r.Responses
		if len(entries) > 1 {
			responses = responses[i].GetResponseTxn().Responses
		}
		at = e.Position(responses[1], r.Revision)
		if at.Ahead != nil {
			// sim:reached queue: a request for several locks waits; if len(entries) > 1
			break
		}
	}
	return at, true
}

// NewDelete returns a write that deletes a claim if the claim is unchanged. It is applied at most once even
// without a seal, and works in a full store. If the cluster refuses it, the write fails but the journal keeps
// retrying the delete. onDone is called when the claim is gone or the session is over.
func NewDelete(lock, key string, token fencing.Token, onDone func()) *Write {
	w := NewWrite(Request{Locks: []string{lock}, Independent: true})
	w.step = &txnstream.Step{Claim: key, Token: int64(token)}
	w.onDone = onDone
	return w
}
