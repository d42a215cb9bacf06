package queue_test

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// recordingKV records a transaction instead of sending it.
type recordingKV struct {
	pb.KVClient
	txn *pb.TxnRequest
}

func (kv *recordingKV) Txn(_ context.Context, txn *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	kv.txn = txn
	return new(pb.TxnResponse), nil
}

// A lone exclusive claim is sent as a short transaction, whereas Enqueue builds all other claims. Both must join a queue in the same way.
func TestShortTxnEnqueuesAsAQueueDoes(t *testing.T) {
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	q := queue.Queue{Space: space, Lock: "a/b", Mode: keys.Exclusive}
	key, value := q.Prefix()+"5-1", keys.ClaimValue{Claimant: keys.Claimant{Owner: "ann"}}

	ifs, put := q.Enqueue(key, value, 5)
	var want recordingKV
	_, err = clientv3.NewKVFromKVClient(&want, nil).Txn(t.Context()).If(ifs...).Then(put, q.PositionOp(0)).Commit()
	require.NoError(t, err)

	short := txnstream.ShortTxn{Lease: 5, Claim: key, Value: q.Encode(value)}
	condition, then := short.Body()
	if got := (&pb.TxnRequest{Compare: []*pb.Compare{condition}, Success: then}); !proto.Equal(got, want.txn) {
		t.Errorf("got %v, want %v", got, want.txn)
	}
}
