package grpcfault

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// DropClaimWatches returns an option that loses the requests with which a client watches the claims that it holds. The
// client keeps waiting for their confirmation, so it does not notice when a claim is deleted. Its other watches work.
func DropClaimWatches() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, opts...)
		return withoutClaimWatches{stream}, err
	})
}

type withoutClaimWatches struct{ grpc.ClientStream }

func (s withoutClaimWatches) SendMsg(m any) error {
	if req, ok := m.(*pb.WatchRequest); ok && req.GetCreateRequest().GetWatchId() != 0 { // other watches leave the ID to the member
		return nil
	}
	return s.ClientStream.SendMsg(m)
}
