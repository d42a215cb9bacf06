package leases_test

import (
	"errors"
	"io"
	"maps"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The leader and the followers answer each renewal of a stream once, whichever way it takes.
func TestPipelinedRenewals(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	etcd := c.Client(t)
	session, hold := leasedClaim(t, etcd, "", 200), leasedClaim(t, etcd, keys.KindHold, 250)
	awaitCheckpoint(t, c.Members[c.Leader(t.Context())], hold, 250)
	const unknown, rounds = 12345, 100
	type answer struct{ id, ttl int64 }
	want := map[answer]int{{session, 200}: rounds, {hold, 250}: rounds, {unknown, 0}: rounds}

	for i := range c.Members {
		stream, err := pb.NewLeaseClient(c.MemberClient(t, i).ActiveConnection()).LeaseKeepAlive(t.Context())
		require.NoError(t, err)
		for range rounds {
			for _, id := range []int64{session, hold, unknown} {
				require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
			}
		}
		require.NoError(t, stream.CloseSend())
		got := map[answer]int{}
		for {
			resp, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				break
			}
			require.NoError(t, err)
			got[answer{resp.ID, resp.TTL}]++
		}
		if !maps.Equal(got, want) {
			t.Errorf("member %d: got %v, want %v", i, got, want)
		}
	}
}
