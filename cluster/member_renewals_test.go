package cluster_test

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// startProxied starts a cluster with a proxy in front of each member's port for peers.
func startProxied(t *testing.T) (c *clustertest.Cluster, links []*netfault.Proxy) {
	c = clustertest.StartConfig(t, clustertest.Config{
		Election: slowElection,
		Edit: func(i int, cfg *cluster.Config) {
			links = append(links[:i], netfault.New(t, cfg.ListenPeer[0]))
			cfg.InitialCluster[cfg.Name] = []string{links[i].Addr()} // all members share this map
		},
	})
	return c, links
}

// Raft's existing connections keep working, but no new one can be made, as when a firewall's table is full.
func TestLeaderRenewsWithoutNewConnections(t *testing.T) {
	t.Parallel()
	c, links := startProxied(t)
	leader := c.MemberClient(t, c.Leader(t.Context()))
	session, err := leader.Grant(t.Context(), 200)
	require.NoError(t, err)

	for _, link := range links {
		link.Refuse()
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = leader.KeepAliveOnce(ctx, session.ID)
	require.NoError(t, err)
}

// The leader can no longer reach its peers, which may have replaced it. One of them still forwards a renewal to it.
func TestFormerLeaderAnswersNoFollower(t *testing.T) {
	t.Parallel()
	c, links := startProxied(t)
	leader := c.Leader(t.Context())
	follower := c.MemberClient(t, (leader+1)%3)
	session, err := follower.Grant(t.Context(), 200)
	require.NoError(t, err)

	links[(leader+1)%3].Stall()
	links[(leader+2)%3].Stall()
	briefly, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := follower.KeepAliveOnce(briefly, session.ID); err == nil {
		t.Error("got a renewal, want no answer")
	}

	links[(leader+1)%3].Pass()
	links[(leader+2)%3].Pass()
	_, err = follower.KeepAliveOnce(t.Context(), session.ID)
	require.NoError(t, err)
}

// A poll has succeeded before the leader is cut off. It confirms no later renewal, whichever way that comes, even on a
// stream that is older than the poll.
func TestOldPollConfirmsNoRenewal(t *testing.T) {
	t.Parallel()
	c, links := startProxied(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	leader := c.Leader(ctx)
	request := &pb.LeaseKeepAliveRequest{ID: grant(t, c.MemberClient(t, leader), 200)}
	streams := map[string]pb.Lease_LeaseKeepAliveClient{}
	for name, i := range map[string]int{"the leader": leader, "a follower": (leader + 1) % 3} {
		stream := require.Must(pb.NewLeaseClient(newGRPCConn(t, c.Endpoint(i))).LeaseKeepAlive(ctx))(t)
		require.NoError(t, stream.Send(request))
		require.Must(stream.Recv())(t)
		streams[name] = stream
	}

	links[(leader+1)%3].Stall()
	links[(leader+2)%3].Stall()
	wait.Sleep(ctx, 600*time.Millisecond) // A poll counts for half a second.

	answers := map[string]chan error{}
	for name, stream := range streams {
		answer := make(chan error, 1)
		answers[name] = answer
		require.NoError(t, stream.Send(request))
		go func() { answer <- require.ErrOf(stream.Recv()) }()
	}

	wait.Sleep(ctx, time.Second)
	for name, answer := range answers {
		if len(answer) > 0 {
			t.Errorf("a renewal at %s: got an answer while the leader reaches no voter, want none", name)
		}
	}

	links[(leader+1)%3].Pass()
	links[(leader+2)%3].Pass()
	for _, answer := range answers {
		require.NoError(t, <-answer)
	}
}
