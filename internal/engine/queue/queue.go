// Package queue reads and watches the queues of locks and semaphores in etcd. A queue is the keys under one prefix,
// called claims, in the order of their create revisions. A claim's create revision is its token.
//
// [Queue.Enqueue] builds the write that puts a claim. For an exclusive lock, Client.Lock uses the equivalent
// txnstream.ShortTxn instead. Packages client and remote both wait with a [Waiter]. A [ClaimWatcher] notifies holders
// when their claims are deleted. Code that only inspects queues uses [keys.Queues].
//
// [keys.Rule] decides which claims hold the lock. Queues can be long, so only as many claims are read as that rule
// needs.
//
// # Many holders
//
// A claim that joins a crowd of holders learns that it holds without fetching their claims:
//
//   - If a semaphore has no more claims than permits, all of them hold. So its claims are counted first.
//   - If a lock has only shared claims, all of them hold. The value of a shared claim begins with [keys.SharedPrefix],
//     so the member can check that with two compares.
//
// Neither check ever makes a claim wait. If one fails, the claims are read, and the rule decides. That is also what
// happens beside a shared claim whose fields are in another order.
//
// # Many waiters for a semaphore
//
// Any holder's release may free a permit. If all waiters watched for that, each release would make up to one waiter for
// each permit read the queue. But permits are granted in order, so a waiter cannot hold while an earlier one waits. The
// waiters of one client therefore stand in a line, in the order of their tokens; see [Lines]. The rules are:
//
//  1. The first in line watches the queue, as if it were alone.
//  2. The others watch only their own claims, so that they notice a break at once.
//  3. When the first leaves, for whatever reason, the next one reads the queue and takes its place.
//  4. A waiter that is granted a permit, and sees that there are more, wakes two waiters behind it. If many permits
//     become free together, the number of grants thus doubles with each round trip, and few reads are in vain.
//
// A line only decides when a waiter reads. Each waiter has its own claim in the queue, and is granted by its own read,
// with its own caller's rights. So lines change nothing about the order, and other clients need not know of them.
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

// positionNeedsValues reports whether PositionOp must read the claims in full, and not only their keys. A shared claim
// has to know which of the claims ahead are exclusive, and only their values show that.
//
// Every waiter also has to know whether the claim ahead has a lease, which a keys-only read omits. The next [Locate]
// reads that one claim in full.
func (q Queue) positionNeedsValues() bool { return q.Mode == keys.Shared }

// read reads as many claims from one end of the queue as decide whether a claim holds, and some extra ones.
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
// earlier claims, as read by Tail or ReadHead.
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
