package client

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// Claim is an entry in a lock's queue; see package queue.
type Claim = queue.Claim

// ownClaim is a claim of this client.
type ownClaim struct {
	claims.Queue
	n     int // number in the claim's key; see claims.Slots
	key   string
	token fencing.Token // 0 until the claim has been put
}

// newClaim chooses the key of a new claim.
func (s *Session) newClaim(name string, g goal) ownClaim {
	c := ownClaim{Queue: s.client.queueFor(name, g)}
	c.n = s.slots.Take(c.Prefix)
	c.key = keys.ClaimIn(c.Prefix, int64(s.lease), c.n)
	return c
}

// queueFor describes the queue for claims of a goal.
func (c *Client) queueFor(name string, g goal) claims.Queue {
	q := claims.Queue{Lock: name, Kind: g.kind, Limit: g.limit, Prefix: c.space.Queue(name)}
	if g.kind == claims.Permit {
		q.Prefix = c.space.Permits(name)
	}
	return q
}

// absent returns a compare that holds while the claim's key does not exist.
func (c ownClaim) absent() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(c.key), "=", 0)
}

// present returns a compare that holds while the claim is in its queue.
func (c ownClaim) present() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(c.key), "=", int64(c.token))
}

// oldestClaim reads the first claim in a queue. It returns nil if the queue is empty.
func (c *Client) oldestClaim(ctx context.Context, name string, k claims.Kind) (*Claim, error) {
	ctx, cancel := outcome.WithTimeout(ctx, c.config.DialTimeout)
	defer cancel()
	resp, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.etcd.Get(ctx, c.queueFor(name, goal{kind: k}).Prefix, clientv3.WithFirstCreate()...)
	})
	if err != nil {
		return nil, outcome.ReadError(ctx, "read its queue", err, c.etcd.Endpoints())
	}
	return claims.Queue{Lock: name}.Awaits(resp.Kvs), nil // the claim that was read, if any
}

func rangeOf(op *pb.ResponseOp) []*mvccpb.KeyValue { return op.GetResponseRange().GetKvs() }

// kvs returns the keys that the i-th operation of a transaction has read.
func kvs(resp *clientv3.TxnResponse, i int) []*mvccpb.KeyValue { return rangeOf(resp.Responses[i]) }

func one(found []*mvccpb.KeyValue) *mvccpb.KeyValue {
	if len(found) == 0 {
		return nil
	}
	return found[0]
}
