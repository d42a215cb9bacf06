package admin_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The first read is lost, as with a leader that hangs. By the end of the survey there is a leader, and so a quorum.
func TestStatusAfterAnElection(t *testing.T) {
	t.Parallel()
	var surveyed atomic.Bool
	hangUntilSurvey := func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		switch req := req.(type) {
		case *pb.StatusRequest:
			surveyed.Store(true)
		case *pb.MemberListRequest:
			if req.Linearizable && !surveyed.Load() {
				<-ctx.Done()
			}
		}
		return invoke(ctx, method, req, reply, conn, opts...)
	}

	etcd := require.Must(clientv3.New(clientv3.Config{
		Endpoints:   clustertest.Start(t, 1).Endpoints(),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(hangUntilSurvey)},
	}))(t)
	defer etcd.Close()

	_, err := admin.New(admin.Config{Etcd: etcd, Timeout: 3 * time.Second}).Status(t.Context())
	require.NoError(t, err)
}
