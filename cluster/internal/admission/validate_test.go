//go:build long

package admission_test

import (
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Whatever transaction is sent, it is applied or refused. One that etcd cannot apply would end
// this process.
func TestRandomTransactions(t *testing.T) {
	m := startMember(t)
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) []byte { return []byte(from[random.IntN(len(from))]) }
	key := func() []byte { return pick("\x00", "a", "b", "c") }
	end := func() []byte { return pick("", "\x00", "a", "c", "d") }
	sometimes := func() bool { return random.IntN(3) == 0 }

	var newTxn func(depth int) *pb.TxnRequest
	newOps := func(depth int) (ops []*pb.RequestOp) {
		for range random.IntN(3) {
			var op pb.RequestOp
			switch random.IntN(3 + min(depth, 1)) {
			case 0:
				put := &pb.PutRequest{Key: key(), IgnoreValue: sometimes(), IgnoreLease: sometimes()}
				op.Request = &pb.RequestOp_RequestPut{RequestPut: put}
			case 1:
				del := &pb.DeleteRangeRequest{Key: key(), RangeEnd: end(), PrevKv: sometimes()}
				op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del}
			case 2:
				get := &pb.RangeRequest{Key: key(), RangeEnd: end(), Limit: random.Int64N(3) - 1, Revision: random.Int64N(4) - 2}
				op.Request = &pb.RequestOp_RequestRange{RequestRange: get}
			case 3:
				op.Request = &pb.RequestOp_RequestTxn{RequestTxn: newTxn(depth - 1)}
			}
			ops = append(ops, &op)
		}
		return ops
	}
	newTxn = func(depth int) *pb.TxnRequest {
		txn := &pb.TxnRequest{Success: newOps(depth), Failure: newOps(depth)}
		if sometimes() {
			txn.Compare = []*pb.Compare{{Key: key(), RangeEnd: end()}}
		}
		return txn
	}

	applied := 0
	for range 2000 {
		_, err := m.kv().Txn(t.Context()).Then(clientv3.OpPut("a", ""), clientv3.OpPut("b", ""), clientv3.OpPut("c", "")).Commit()
		require.NoError(t, err)

		txn := newTxn(2)
		switch _, err := pb.NewKVClient(m.conn).Txn(t.Context(), txn); status.Code(err) {
		case codes.OK:
			applied++
		case codes.InvalidArgument, codes.OutOfRange:
		default:
			t.Fatalf("%v: %v", txn, err)
		}
	}

	if applied < 1000 {
		t.Errorf("%d of 2000 transactions were applied, want most", applied)
	}
}

func TestBranchesMayOverlap(t *testing.T) {
	m := startMember(t)
	put, del := clientv3.OpPut("b", "v"), clientv3.OpDelete("a", clientv3.WithFromKey())

	_, err := m.kv().Txn(t.Context()).Then(clientv3.OpTxn(nil, []clientv3.Op{del}, []clientv3.Op{put})).Commit()
	m.wantErr("a delete or a put", err, nil)

	_, err = m.kv().Txn(t.Context()).Then(clientv3.OpTxn(nil, nil, []clientv3.Op{del}), put).Commit()
	m.wantErr("a delete and then a put", err, rpctypes.ErrDuplicateKey)
}

func TestUnknownAlarms(t *testing.T) {
	maintenance := pb.NewMaintenanceClient(startMember(t).conn)
	for _, r := range []*pb.AlarmRequest{{Action: 7}, {Action: pb.AlarmRequest_ACTIVATE, Alarm: 7}} {
		if _, err := maintenance.Alarm(t.Context(), r); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%v: got %v, want InvalidArgument", r, err)
		}
	}
}
