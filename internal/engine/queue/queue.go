// Package queue reads and watches the queues of locks and semaphores in etcd. A queue is the keys under one prefix,
// called claims, in the order of their create revisions. A claim's create revision is its token.
//
// [Queue.Enqueue] builds the write that puts a claim. For an exclusive lock, Client.Lock uses the equivalent
// txnstream.ShortTxn instead. Packages client and remote both wait with a [Waiter]. A [ClaimWatcher] notifies holders
// when their claims are deleted. Code that only inspects queues uses [keys.Queues].
//
// [keys.Rule] decides which claims hold the lock. Queues can be long, so only as many claims are read as that rule
// needs.
package queue

import (
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Queue is the queue of a lock or semaphore, from the perspective of a claim with a given mode.
type Queue struct {
	Space   keys.Space
	Lock    string // the name of the lock or semaphore
	Mode    keys.Mode
	Permits int // the number of permits, if this is a semaphore
}

// String names the lock or semaphore, for messages.
func (q Queue) String() string {
	if q.Mode == keys.Permit {
		return fmt.Sprintf("semaphore %q", q.Lock)
	}
	return fmt.Sprintf("lock %q", q.Lock)
}

// Prefix returns the prefix of the claims' keys.
func (q Queue) Prefix() string {
	if q.Mode == keys.Permit {
		return q.Space.Permits(q.Lock)
	}
	return q.Space.Queue(q.Lock)
}

// SealLocation returns a location beside this queue for a session's seal, the key that it rewrites in every
// transaction. Any user who may put a claim in the queue may also write there.
func (q Queue) SealLocation() string { return keys.SealLocation(q.Lock, q.Mode == keys.Permit) }

// Enqueue returns the conditions for a new claim, and the operation that puts it.
func (q Queue) Enqueue(key string, value keys.ClaimValue, lease clientv3.LeaseID) (ifs []clientv3.Cmp, put clientv3.Op) {
	ifs = []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)}
	if q.Mode == keys.Permit { // while there are no claims, the limit may be replaced or removed
		ifs = append(ifs, q.hasLimit())
	}
	return ifs, clientv3.OpPut(key, q.Encode(value), clientv3.WithLease(lease))
}

// Encode returns what is stored for a new claim.
func (q Queue) Encode(value keys.ClaimValue) string {
	value.Mode = q.Mode
	if q.Mode == keys.Permit {
		value.Mode = keys.Exclusive
	}
	return value.Encode()
}

// Tail returns an operation that reads the claim with the given token, and as many claims ahead of it as
// [Queue.Predecessor] needs, the latest first. Token 0 stands for the last claim in the queue.
func (q Queue) Tail(token fencing.Token, opts ...clientv3.OpOption) clientv3.Op {
	return q.read(1, clientv3.SortDescend, append(opts, clientv3.WithMaxCreateRev(int64(token)))...)
}

// PositionOp is like Tail, but reads only what [Queue.Position] needs to tell where the claim stands. Where possible
// that is only the keys, which etcd keeps in its index, so that long queues stay cheap.
func (q Queue) PositionOp(token fencing.Token, opts ...clientv3.OpOption) clientv3.Op {
	opts = append(slices.Clip(opts), clientv3.WithMaxCreateRev(int64(token)))
	if !q.positionNeedsValues() {
		opts = append(opts, clientv3.WithKeysOnly())
	}
	return q.read(1, clientv3.SortDescend, opts...)
}

// positionNeedsValues reports whether PositionOp must read the claims in full, and not only their keys. There are two
// such cases:
//
//   - A shared claim has to know which of the claims ahead are exclusive, and only their values show that.
//   - Every waiter has to know whether the claim ahead has a lease, which a keys-only read omits. Normally, the next
//     [Locate] reads that one claim in full. It does not on a semaphore with more than maxWatchedPredecessors permits.
func (q Queue) positionNeedsValues() bool {
	return q.Mode == keys.Shared || q.Permits > maxWatchedPredecessors
}

// Head reads the oldest claims, as many as are needed to decide whether a new claim would hold the lock at once.
func (q Queue) Head(opts ...clientv3.OpOption) clientv3.Op {
	return q.read(0, clientv3.SortAscend, opts...)
}

func (q Queue) read(extra int, order clientv3.SortOrder, opts ...clientv3.OpOption) clientv3.Op {
	limit := 1 + extra
	switch q.Mode {
	case keys.Shared:
		limit = 0 // all claims, because an exclusive claim may be anywhere
	case keys.Permit:
		limit = q.Permits + extra
	}
	opts = append(opts, clientv3.WithPrefix(), clientv3.WithLimit(int64(limit)), clientv3.WithSort(clientv3.SortByCreateRevision, order))
	return clientv3.OpGet(q.Prefix(), opts...)
}

// Predecessor returns the claim that a claim has to wait for, or nil if it holds the lock. ahead contains the
// earlier claims, as read by Tail or Head.
func (q Queue) Predecessor(ahead []*mvccpb.KeyValue) *keys.Claim {
	var claims []keys.Claim
	for _, kv := range ahead {
		claims = append(claims, keys.ClaimOf(q.Lock, kv))
	}

	self := keys.Claim{ClaimValue: keys.ClaimValue{Mode: q.Mode}}
	rule := keys.Rule{Semaphore: q.Mode == keys.Permit, Permits: q.Permits}
	if _, waiters := rule.Split(append(slices.Clip(claims), self)); len(waiters) == 0 {
		return nil
	}

	switch {
	case len(claims) == 0: // a semaphore without a limit
		return &keys.Claim{Lock: q.Lock, Key: q.Space.Limit(q.Lock)}
	case q.Mode == keys.Shared:
		return &claims[slices.IndexFunc(claims, keys.Claim.Exclusive)]
	}
	return &claims[len(claims)-1]
}

// Holder returns the oldest claim, or nil if there is none, and the number of claims ahead of a
// token. Token 0 stands for a claim that is not in the queue.
func (q Queue) Holder(ctx context.Context, c *conn.Conn, token fencing.Token) (_ *keys.Claim, ahead int, _ error) {
	reads := []clientv3.Op{clientv3.OpGet(q.Prefix(), clientv3.WithFirstCreate()...)}
	if token != 0 {
		older := clientv3.WithMaxCreateRev(int64(token) - 1)
		reads = append(reads, clientv3.OpGet(q.Prefix(), clientv3.WithPrefix(), clientv3.WithKeysOnly(), older))
	}
	resp, err := c.Read(ctx, "read its queue", conn.Txn{Then: reads})
	if err != nil {
		return nil, 0, err
	}

	oldest := resp.Responses[0].GetResponseRange()
	if len(oldest.Kvs) == 0 {
		return nil, 0, nil
	}
	holder := keys.ClaimOf(q.Lock, oldest.Kvs[0])
	if token != 0 {
		return &holder, len(Found(resp.Responses[1])), nil
	}
	return &holder, int(oldest.Count), nil
}

// Found returns the keys that an operation has read.
func Found(op *pb.ResponseOp) []*mvccpb.KeyValue { return op.GetResponseRange().GetKvs() }

// First returns the first key that the i-th operation of a transaction has read, or nil.
func First(resp *clientv3.TxnResponse, i int) *mvccpb.KeyValue {
	if found := Found(resp.Responses[i]); len(found) > 0 {
		return found[0]
	}
	return nil
}
