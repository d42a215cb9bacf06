package groupcommit_test

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/cluster/internal/groupcommit"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Whatever may bypass etcd's handler would have passed it.
func FuzzStepsAreValid(f *testing.F) {
	add := func(txn *pb.TxnRequest) { f.Add(require.Must(proto.Marshal(txn))(f)) }
	release := claimStep(1)
	release.Token = 7
	for _, txn := range []*pb.TxnRequest{claimStep(1).Txn(), release.Txn()} {
		if !groupcommit.IsStep(txn) {
			f.Fatalf("got no step for %v", txn)
		}
		add(txn)
	}

	// Each of these breaks one of etcd's rules.
	for _, claim := range []string{"", sealKey(1)} {
		release.Claim = claim
		add(release.Txn())
	}
	for _, spoil := range []func(*pb.TxnRequest){
		func(txn *pb.TxnRequest) { txn.Compare = append(txn.Compare, &pb.Compare{}) },
		func(txn *pb.TxnRequest) { txn.Success = append(txn.Success, txn.Success[0]) },
		func(txn *pb.TxnRequest) { txn.Failure = append(txn.Failure, &pb.RequestOp{}) },
		func(txn *pb.TxnRequest) { txn.Success[1] = txn.Success[0] },
		func(txn *pb.TxnRequest) { txn.Success[2] = txn.Success[0] },
		func(txn *pb.TxnRequest) { txn.Success[1].GetRequestPut().IgnoreValue = true },
		func(txn *pb.TxnRequest) { txn.Success[1].GetRequestPut().IgnoreLease = true },
		func(txn *pb.TxnRequest) { txn.Success[2].GetRequestRange().SortOrder = 99 },
		func(txn *pb.TxnRequest) { txn.Success[2].GetRequestRange().SortTarget = 99 },
		func(txn *pb.TxnRequest) { txn.Failure[0].GetRequestRange().Key = nil },
		func(txn *pb.TxnRequest) { txn.Failure[0].GetRequestRange().Revision = 1 << 60 },
		func(txn *pb.TxnRequest) {
			withSeal := &pb.DeleteRangeRequest{Key: txn.Compare[1].Key, RangeEnd: []byte("z")}
			txn.Success[1].Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: withSeal}
		},
	} {
		step := claimStep(1)
		step.SealRevision, step.Lease, step.Value = 1, 1, "v"
		txn := step.Txn()
		spoil(txn)
		add(txn)
	}

	handler := v3rpc.NewKVServer(startProposer(f, 0).Server)
	f.Fuzz(func(t *testing.T, data []byte) {
		txn := new(pb.TxnRequest)
		if proto.Unmarshal(data, txn) != nil || !groupcommit.IsStep(txn) {
			return
		}
		if _, err := handler.Txn(t.Context(), txn); err != nil && !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			t.Errorf("etcd refuses the step %v: %v", txn, err)
		}
	})
}
