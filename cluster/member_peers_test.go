//go:build long

package cluster_test

import (
	"context"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Clients duplicate their renewals at a follower while the leader is late, and cancel the duplicates.
func TestForwardedRenewalsShareAConnection(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	follower := c.MemberClient(t, c.followers[0])
	c.proxy.holdRenewals.Store(true)

	const rounds, holders = 3, 20
	for round := range int64(rounds) {
		ctx, cancel := context.WithCancel(t.Context())
		var renewing sync.WaitGroup
		for range holders {
			renewing.Go(func() { _, _ = follower.KeepAliveOnce(ctx, 1) })
		}
		eventually(t, "all renewals are at the leader", func() bool { return c.proxy.renewals.Load() >= (round+1)*holders })
		cancel()
		renewing.Wait()
	}

	c.proxy.mu.Lock()
	defer c.proxy.mu.Unlock()
	if got := c.proxy.renewedOn; len(got) != 1 {
		t.Errorf("got these renewals for each connection: %v; want one connection", got)
	}
}

// A firewall loses its state, so a follower's connection to the leader carries nothing any more, but stays open. Raft replaces
// its own connections in 5 s, which is usually too soon for an election, and so for another leader.
func TestSilentConnectionToAPeerIsReplaced(t *testing.T) {
	t.Parallel()
	files := peerFiles(newCertFiles(t))
	links := make([]*netfault.Proxy, 3)
	c := clustertest.StartConfig(t, clustertest.Config{Election: slowElection, Edit: func(i int, cfg *cluster.Config) {
		links[i] = netfault.New(t, cfg.ListenPeer[0])
		cfg.InitialCluster[cfg.Name] = []string{links[i].Addr()} // all members share this map
		cfg.PeerTLS = files
	}})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	leader := c.Leader(ctx)
	follower := (leader + 1) % 3
	request := &pb.LeaseKeepAliveRequest{ID: grant(t, c.MemberClient(t, follower), 200)}
	stream := require.Must(pb.NewLeaseClient(newGRPCConn(t, c.Endpoint(follower))).LeaseKeepAlive(ctx))(t)
	renew := func(when string) {
		require.NoError(t, stream.Send(request))
		if got, err := stream.Recv(); err != nil || got.TTL != 200 {
			t.Fatalf("%s: got %v and %v, want a TTL of 200 s", when, got, err)
		}
	}

	renew("at first")
	links[leader].Forget()
	renew("after the loss")
}
