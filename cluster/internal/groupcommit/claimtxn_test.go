package groupcommit_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/groupcommit"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// Whatever may bypass etcd's handler would have passed it.
func FuzzClaimTxnsAreValid(f *testing.F) {
	add := func(txn *pb.TxnRequest) { f.Add(require.Must(proto.Marshal(txn))(f)) }
	release := firstClaim(1)
	release.Token = 7
	for _, txn := range []*pb.TxnRequest{firstClaim(1).Txn(), release.Txn(), remoteClaim(), remoteRelease()} {
		if !groupcommit.IsClaimTxn(txn) {
			f.Fatalf("got no claim transaction for %v", txn)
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
		short := firstClaim(1)
		short.SealRevision, short.Lease, short.Value = 1, 1, "v"
		txn := short.Txn()
		spoil(txn)
		add(txn)
	}

	for _, spoil := range []func(*pb.TxnRequest){
		func(txn *pb.TxnRequest) { txn.Compare = append(txn.Compare, &pb.Compare{}) },
		func(txn *pb.TxnRequest) { txn.Compare = slices.Repeat(txn.Compare, 65) },
		func(txn *pb.TxnRequest) { txn.Failure = append(txn.Failure, &pb.RequestOp{}) },
		func(txn *pb.TxnRequest) { txn.Failure = []*pb.RequestOp{txn.Success[1], txn.Success[1]} },
		func(txn *pb.TxnRequest) { txn.Success = append(txn.Success, txn.Success[2]) },
		func(txn *pb.TxnRequest) { txn.Success[0] = txn.Success[1] },
		func(txn *pb.TxnRequest) { txn.Success[1] = txn.Success[2] },
		func(txn *pb.TxnRequest) { txn.Success[2] = &pb.RequestOp{} },
		func(txn *pb.TxnRequest) { txn.Success[1].GetRequestPut().Key = nil },
		func(txn *pb.TxnRequest) { txn.Success[1].GetRequestPut().IgnoreValue = true },
		func(txn *pb.TxnRequest) { txn.Success[2].GetRequestPut().Key = nil },
		func(txn *pb.TxnRequest) { txn.Success[2].GetRequestPut().IgnoreValue = true },
		func(txn *pb.TxnRequest) { txn.Success[2].GetRequestPut().IgnoreLease = true },
	} {
		txn := remoteClaim()
		spoil(txn)
		add(txn)
	}

	withSlot := remoteRelease()
	deletion := withSlot.Success[0].GetRequestDeleteRange()
	deletion.Key, deletion.RangeEnd = []byte(remoteSeal), []byte(remoteSeal+"9")
	add(withSlot)

	handler := v3rpc.NewKVServer(startProposer(f, 0).Server)
	f.Fuzz(func(t *testing.T, data []byte) {
		txn := new(pb.TxnRequest)
		if proto.Unmarshal(data, txn) != nil || !groupcommit.IsClaimTxn(txn) {
			return
		}
		_, err := handler.Txn(t.Context(), txn)
		if err != nil && !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) && !errors.Is(err, rpctypes.ErrGRPCKeyNotFound) {
			t.Errorf("etcd refuses the claim transaction %v: %v", txn, err)
		}
	})
}

// remoteClaim returns a claim transaction of a remote session, which puts a claim and a new deduplication slot.
func remoteClaim() *pb.TxnRequest {
	claim, slot := []byte("app/lock/a/@/7-1"), []byte(remoteSeal+"1")
	return &pb.TxnRequest{
		Compare: []*pb.Compare{
			{Key: []byte(remoteSeal + "user"), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte("ann")}},
			{Key: slot, Target: pb.Compare_CREATE},
		},
		Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: claim}}},
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: claim, Value: []byte("v"), Lease: 7}}},
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: slot, Value: []byte("v"), Lease: 7}}},
		},
	}
}

// remoteRelease returns a claim transaction that deletes the claim of remoteClaim, and lets the slot keep its lease.
func remoteRelease() *pb.TxnRequest {
	txn := remoteClaim()
	claim, slot := txn.Success[1].GetRequestPut(), txn.Success[2].GetRequestPut()
	txn.Success = []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: claim.Key}}},
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: slot.Key, IgnoreLease: true}}},
	}
	return txn
}

// claimTxnCounter counts the claim transactions that pass through it.
type claimTxnCounter struct {
	pb.KVClient
	claimTxns int
}

func (c *claimTxnCounter) Txn(ctx context.Context, txn *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	if groupcommit.IsClaimTxn(txn) {
		c.claimTxns++
	}
	return c.KVClient.Txn(ctx, txn, opts...)
}

// Nothing but the cost would show if package remote changed the shape of its transactions.
func TestRemoteSessionsSendClaimTxns(t *testing.T) {
	c := require.Must(client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), RequestTimeout: time.Minute}))(t)
	defer c.Close()
	engine, etcd := core.Of(c), c.Etcd()
	engine.Conn.SetHedging(false)
	counter := &claimTxnCounter{KVClient: clientv3.RetryKVClient(etcd)}
	etcd.KV = clientv3.NewKVFromKVClient(counter, etcd)

	ctx := outgoing.WithCaller(t.Context(), outgoing.Caller{}) // as in the HTTP API, which does not use the stream
	session, _, err := remote.OpenSession(ctx, engine, "", "", time.Minute)
	require.NoError(t, err)

	for _, req := range []remote.Request{
		{Name: "a", Number: 1},
		{Name: "a", Number: 129, Wait: time.Minute}, // reuses the slot
		{Name: "b", Number: 2, Mode: keys.Permit, Permits: 3},
	} {
		req.Session = session
		counter.claimTxns = 0
		require.Must(remote.Acquire(ctx, engine, req))(t)
		require.NoError(t, remote.Cancel(ctx, engine, req))
		if counter.claimTxns != 2 {
			t.Errorf("request %d: got %d claim transactions, want 2", req.Number, counter.claimTxns)
		}
	}
}
