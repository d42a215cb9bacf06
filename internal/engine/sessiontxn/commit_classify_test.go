package sessiontxn

import (
	"context"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
)

func TestClassify(t *testing.T) {
	const seal, revision = "seal/0", 7

	var (
		lone        = []mergedWrite{{{}}}
		merged      = []mergedWrite{{{}, {}}}
		two         = []mergedWrite{{{}}, {{}}}
		conflicting = []mergedWrite{{{Request: Request{MayConflict: true}}}}
		resent      = []mergedWrite{{{notFlat: true}}}

		unchanged = &mvccpb.KeyValue{Key: []byte(seal), ModRevision: revision}
		changed   = &mvccpb.KeyValue{Key: []byte(seal), ModRevision: revision + 1}
		mark      = &mvccpb.KeyValue{Key: []byte(seal + "/0"), ModRevision: revision}
	)
	tookThen := func(responses int) *clientv3.TxnResponse {
		return &clientv3.TxnResponse{Succeeded: true, Responses: make([]*pb.ResponseOp, responses)}
	}
	tookElse := func(found ...*mvccpb.KeyValue) *clientv3.TxnResponse {
		read := &pb.ResponseOp_ResponseRange{ResponseRange: &pb.RangeResponse{Kvs: found}}
		return &clientv3.TxnResponse{Responses: []*pb.ResponseOp{{Response: read}}}
	}

	for _, tt := range []struct {
		name  string
		batch []mergedWrite
		resp  *clientv3.TxnResponse
		err   error
		ended bool // the session has ended in the meantime
		want  verdict
	}{
		{name: "only a revision", batch: lone, resp: tookThen(0), want: appliedShort},
		{name: "a lone write", batch: lone, resp: tookThen(2), want: appliedFlat},
		{name: "merged writes", batch: merged, resp: tookThen(2), want: appliedNested},
		{name: "two writes", batch: two, resp: tookThen(3), want: appliedNested},
		{name: "a lone write that may conflict", batch: conflicting, resp: tookThen(2), want: appliedNested},
		{name: "a lone write that was sent again", batch: resent, resp: tookThen(2), want: appliedNested},
		{name: "applied as the session ends", batch: lone, resp: tookThen(2), ended: true, want: appliedFlat},

		{name: "the write's compare fails", batch: lone, resp: tookElse(unchanged), want: flatCompareFailed},
		{name: "the write's compare fails beside an old mark", batch: lone, resp: tookElse(unchanged, mark), want: flatCompareFailed},
		{name: "the seal has changed", batch: lone, resp: tookElse(changed), want: sealMoved},
		{name: "the seal has changed under two writes", batch: two, resp: tookElse(changed, mark), want: sealMoved},
		{name: "the seal has changed as the session ends", batch: lone, resp: tookElse(changed), ended: true, want: sealMoved},
		{name: "the seal is gone", batch: lone, resp: tookElse(), want: sealMoved},
		{name: "only a mark is left", batch: lone, resp: tookElse(mark), want: sealMoved},
		{name: "the nested form compares only the seal", batch: resent, resp: tookElse(unchanged), want: sealMoved},

		{name: "no lease", batch: lone, err: fmt.Errorf("put: %w", rpctypes.ErrLeaseNotFound), want: leaseGone},
		{name: "no lease as the session ends", batch: lone, err: rpctypes.ErrLeaseNotFound, ended: true, want: leaseGone},
		{name: "canceled by the session's end", batch: lone, err: context.Canceled, ended: true, want: sessionOver},
		{name: "refused as the session ends", batch: two, err: rpctypes.ErrPermissionDenied, ended: true, want: sessionOver},
		{name: "refused", batch: two, err: rpctypes.ErrPermissionDenied, want: sendFailed},
		{name: "overloaded", batch: lone, err: conn.ErrOverloaded, want: sendFailed},
		{name: "unanswered", batch: lone, err: context.DeadlineExceeded, want: sendFailed},
	} {
		t.Run(tt.name, func(t *testing.T) {
			ctx, end := context.WithCancel(t.Context())
			defer end()
			if tt.ended {
				end()
			}

			c := &Committer{ctx: ctx, seal: seal, sealRevision: revision}
			if got := c.classify(tt.batch, tt.resp, tt.err); got != tt.want {
				t.Errorf("got verdict %d, want %d", got, tt.want)
			}
		})
	}
}
