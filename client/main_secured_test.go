package client_test

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// With TEST_SECURED=true, the clients that the helpers build use TLS, and have no rights beyond their prefixes.
func TestSecuredClientsAreRestricted(t *testing.T) {
	t.Setenv("TEST_SECURED", "true")
	cluster := startMember(t)

	for helper, c := range map[string]*client.Client{
		"newClient":   newClient(t, cluster, "a"),
		"dial":        dial(t, cluster.Endpoints()),
		"dialThrough": dialThrough(t, new(grpcfault.Injector), cluster),
	} {
		t.Run(helper, func(t *testing.T) {
			ctx := bounded(t)
			mustUnlock(t, mustLock(t, c, "orders"))

			var member peer.Peer
			members := pb.NewClusterClient(c.Etcd().ActiveConnection())
			require.Must(members.MemberList(ctx, &pb.MemberListRequest{}, grpc.Peer(&member)))(t)
			if _, ok := member.AuthInfo.(credentials.TLSInfo); !ok {
				t.Errorf("got a connection with %T, want TLS", member.AuthInfo)
			}

			denied := rpctypes.ErrPermissionDenied
			wantError(t, "a lock beyond the prefixes", errOf(c.Lock(ctx, "2/"+helper)), denied)
			wantError(t, "a list of all locks", errOf(collectLocks(c.List(ctx, ""))), denied)
			wantError(t, "a put beyond the namespace", errOf(c.Etcd().Put(ctx, "orders", "")), denied)
			wantError(t, "a list of the users", errOf(c.Etcd().UserList(ctx)), denied)
		})
	}
}
