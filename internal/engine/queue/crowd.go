package queue

// This file has the reads that show that all claims of a queue hold, without fetching them; see the package comment.

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Count returns an operation that counts the claims, which etcd does in its index.
func (q Queue) Count() clientv3.Op {
	return clientv3.OpGet(q.Prefix(), clientv3.WithPrefix(), clientv3.WithCountOnly())
}

// AllHold reports whether all claims hold if there are that many, whatever their modes.
func (q Queue) AllHold(claims int64) bool { return claims <= int64(max(1, q.Permits)) }

// isLarge reports whether q is a semaphore with too many permits to read, watch or compare a claim for each.
func (q Queue) isLarge() bool { return q.Permits > maxWatchedPredecessors }

// AfterEnqueue returns the read that follows the put of a new claim, in the same transaction. Members run it while they
// apply the put, and all other writes wait meanwhile. So if there may be a crowd of holders, it only counts them.
func (q Queue) AfterEnqueue() clientv3.Op {
	if q.Mode == keys.Shared || q.isLarge() {
		return q.Count()
	}
	return q.PositionOp(0)
}

// PositionAfterEnqueue returns the position of a new claim, given what [Queue.AfterEnqueue] has read at a revision.
// If known is false, the caller has to call [Locate].
func (q Queue) PositionAfterEnqueue(read *pb.ResponseOp, revision int64) (pos Position, known bool) {
	if len(Found(read)) == 0 {
		return Position{Revision: revision}, q.AllHold(read.GetResponseRange().Count)
	}
	return q.Position(read, revision), true
}

// ReadHead reads what [Queue.RefuseIfTaken] needs into the first response, and then the other reads, at one revision.
func (q Queue) ReadHead(ctx context.Context, c *conn.Conn, others ...clientv3.Op) (*clientv3.TxnResponse, error) {
	send := func(txn conn.Txn) (*clientv3.TxnResponse, error) { return c.Read(ctx, "read its queue", txn) }
	head := q.read(0, clientv3.SortAscend)
	return q.readBriefly(send, 1, q.Count(), head, others...)
}

// ReadTail reads [Queue.Tail] into the first response, but may leave out the claims ahead if the claim holds.
func (q Queue) ReadTail(ctx context.Context, c *conn.Conn, token fencing.Token) (*clientv3.TxnResponse, error) {
	send := func(txn conn.Txn) (*clientv3.TxnResponse, error) { return c.Read(ctx, "read its claim", txn) }
	return q.readBriefly(send, 0, q.Find(token), q.Tail(token))
}

// Find returns an operation that reads the claim with the given token. The count in its response is that of all claims.
func (q Queue) Find(token fencing.Token) clientv3.Op {
	revision := int64(token)
	return clientv3.OpGet(q.Prefix(), clientv3.WithPrefix(), clientv3.WithMinCreateRev(revision), clientv3.WithMaxCreateRev(revision))
}

// readBriefly returns the response to brief if it can show that all claims hold, and that so would a number of new
// ones in the mode of q. Otherwise it returns the response to full. The responses to others follow. For a semaphore,
// brief must count the claims.
func (q Queue) readBriefly(
	send func(conn.Txn) (*clientv3.TxnResponse, error), newClaims int64, brief, full clientv3.Op, others ...clientv3.Op,
) (*clientv3.TxnResponse, error) {
	briefly, fully := slices.Concat([]clientv3.Op{brief}, others), slices.Concat([]clientv3.Op{full}, others)
	switch {
	case q.Mode == keys.Shared:
		resp, err := send(conn.Txn{If: q.allShared(), Then: briefly, Else: fully})
		// sim:reached queue: a reader finds only readers; if err == nil && resp.Succeeded
		if !errors.Is(err, rpctypes.ErrRequestTooLarge) { // members count each compare toward what one request may read
			return resp, err
		}
	case q.isLarge():
		resp, err := send(conn.Txn{Then: briefly})
		if err != nil || q.AllHold(resp.Responses[0].GetResponseRange().Count+newClaims) {
			// sim:reached semaphore: a count shows a free permit; if err == nil
			return resp, err
		}
	}
	return send(conn.Txn{Then: fully})
}

// allShared returns compares that hold if the queue has claims, and all of their values begin with [keys.SharedPrefix].
func (q Queue) allShared() []clientv3.Cmp {
	values := clientv3.Value(q.Prefix()).WithPrefix()
	return []clientv3.Cmp{
		clientv3.Compare(values, ">", keys.SharedPrefix),
		clientv3.Compare(values, "<", clientv3.GetPrefixRangeEnd(keys.SharedPrefix)),
	}
}
