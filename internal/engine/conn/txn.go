package conn

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Txn is a transaction that can be sent more than once.
type Txn struct {
	If         []clientv3.Cmp
	Then, Else []clientv3.Op
	Class      Class // default Urgent

	// Short, if set, replaces If, Then and Else. It is sent as it is on the stream, and expanded for a unary call. If
	// it was applied and did not put a claim behind another, the response may lack the results of its operations.
	Short *txnstream.ShortTxn
}

// sender returns a function that makes one attempt at a transaction: on the stream if possible, and otherwise as a unary call.
func (c *Conn) sender(t Txn) func(context.Context) (*clientv3.TxnResponse, error) {
	return func(ctx context.Context) (*clientv3.TxnResponse, error) {
		if stream := c.streamFor(ctx); stream != nil {
			if err := c.CheckClusterID(ctx); err != nil {
				return nil, clientv3.ContextError(ctx, err)
			}

			answer, err := stream.roundTrip(ctx, t.request())
			if err == nil {
				resp, err := answer.TxnResponse()
				return (*clientv3.TxnResponse)(resp), err
			}
			if !errors.Is(err, ErrUseUnary) {
				return nil, clientv3.ContextError(ctx, err)
			}
		}

		return t.call(t.Class.Label(ctx), c.Etcd)
	}
}

// RenewOnStream sends one [Hedge] attempt to renew a lease on the stream. It returns ErrUseUnary if the stream cannot be used.
func (c *Conn) RenewOnStream(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseKeepAliveResponse, error) {
	stream := c.streamFor(ctx)
	if stream == nil {
		return nil, ErrUseUnary
	}
	answer, err := stream.roundTrip(ctx, txnstream.Request{Renewal: &pb.LeaseKeepAliveRequest{ID: int64(id)}})
	return answer.Renewal, err
}

// call sends the transaction through etcd's client.
func (t Txn) call(ctx context.Context, etcd clientv3.KV) (*clientv3.TxnResponse, error) {
	if t.Short != nil {
		full := t.Short.Txn()
		t.If, t.Then, t.Else = compares(full.Compare...), operations(full.Success), operations(full.Failure)
	}
	return etcd.Txn(ctx).If(t.If...).Then(t.Then...).Else(t.Else...).Commit()
}

// request returns the transaction as a request on the stream.
func (t Txn) request() txnstream.Request {
	req := txnstream.Request{Sheddable: t.Class == Sheddable, Short: t.Short}
	if t.Short == nil {
		var kv recordingKV // etcd's client has no other way to turn its operations into a message
		_, _ = t.call(context.Background(), clientv3.NewKVFromKVClient(&kv, nil))
		req.Txn = kv.txn
	}
	return req
}

// recordingKV records a transaction instead of sending it.
type recordingKV struct {
	pb.KVClient
	txn *pb.TxnRequest
}

func (kv *recordingKV) Txn(_ context.Context, txn *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	kv.txn = txn
	return nil, nil
}

// BodyOf converts the result of [txnstream.ShortTxn.Body] to the types of etcd's client.
func BodyOf(short *txnstream.ShortTxn) (ifs []clientv3.Cmp, then []clientv3.Op) {
	condition, ops := short.Body()
	return compares(condition), operations(ops)
}

func compares(list ...*pb.Compare) []clientv3.Cmp {
	cmps := make([]clientv3.Cmp, len(list))
	for i, compare := range list {
		cmps[i] = clientv3.FromCompare(compare)
	}
	return cmps
}

// operations translates the operations of a short transaction. It knows only the options that these use.
func operations(list []*pb.RequestOp) []clientv3.Op {
	ops := make([]clientv3.Op, len(list))
	for i, op := range list {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			r := op.RequestPut
			ops[i] = clientv3.OpPut(string(r.Key), string(r.Value), clientv3.WithLease(clientv3.LeaseID(r.Lease)))
		case *pb.RequestOp_RequestDeleteRange:
			ops[i] = clientv3.OpDelete(string(op.RequestDeleteRange.Key))
		case *pb.RequestOp_RequestRange:
			r := op.RequestRange
			options := []clientv3.OpOption{
				clientv3.WithRange(string(r.RangeEnd)),
				clientv3.WithLimit(r.Limit),
				clientv3.WithSort(clientv3.SortTarget(r.SortTarget), clientv3.SortOrder(r.SortOrder)),
			}
			if r.KeysOnly {
				options = append(options, clientv3.WithKeysOnly())
			}
			ops[i] = clientv3.OpGet(string(r.Key), options...)
		}
	}
	return ops
}
