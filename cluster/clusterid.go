package cluster

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// answerClusterID is an interceptor that tells a client which cluster this is, and nothing
// else; see [outcome.ClusterIDOnly]. It needs no login, so it has to precede the gate.
func (m *Member) answerClusterID(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if _, ok := req.(*pb.StatusRequest); !ok || len(metadata.ValueFromIncomingContext(ctx, outcome.ClusterIDOnly)) == 0 {
		return next(ctx, req)
	}
	select {
	case <-m.gate.opened: // m.etcd is set
		return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: uint64(m.etcd.Server.Cluster().ID())}}, nil
	default:
		return next(ctx, req)
	}
}
