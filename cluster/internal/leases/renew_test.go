package leases_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The leader and the followers answer each renewal on a stream exactly once, whichever path the renewal takes.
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

// startCalmCluster starts a cluster that holds no election even on a busy machine, and whose members report a stall only after 15 s.
func startCalmCluster(t *testing.T) *clustertest.Cluster {
	t.Helper()
	c := clustertest.StartConfig(t, clustertest.Config{Election: 5 * time.Second})
	for _, m := range c.Members {
		require.Eventually(t, time.Minute, time.Millisecond, "the member is idle", leases.Of(m).IsIdle)
	}
	return c
}

// A new leader may have a predecessor's revocation in its backlog.
func TestLeaderMustHaveAppliedItsTerm(t *testing.T) {
	t.Parallel()
	c := startCalmCluster(t)
	first := c.Leader(t.Context())
	etcd, successor := c.MemberClient(t, first), c.Members[(first+1)%3]
	unblock := leases.Of(successor).BlockApply()
	defer unblock()
	awaitLog(t, etcd)

	_, err := etcd.MoveLeader(t.Context(), successor.ID())
	require.NoError(t, err)
	require.Eventually(t, time.Minute, time.Millisecond, "the successor leads", func() bool { return successor.Leader() == successor.ID() })

	briefly, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := leases.AwaitConfirmation(briefly, successor); err == nil {
		t.Error("before it has applied its term: got a confirmation, want none")
	}

	unblock()
	require.Eventually(t, time.Minute, time.Millisecond, "the successor is confirmed", func() bool {
		return leases.AwaitConfirmation(t.Context(), successor) == nil
	})
}

// A late duplicate of a renewal reaches the new leader. The former leader may still answer the next renewal, relying on the extra time.
func TestRenewalKeepsTheExtraTime(t *testing.T) {
	t.Parallel()
	const ttl = 200
	c := startCalmCluster(t)
	first := c.Leader(t.Context())
	etcd, successor := c.MemberClient(t, first), c.Members[(first+1)%3]
	session, hold := leasedClaim(t, etcd, "", ttl), leasedClaim(t, etcd, keys.KindHold, ttl)
	awaitCheckpoint(t, successor, hold, ttl)

	moved := time.Now()
	_, err := etcd.MoveLeader(t.Context(), successor.ID())
	require.NoError(t, err)
	for name, id := range map[string]int64{"session": session, "hold": hold} {
		renewed, err := etcd.KeepAliveOnce(t.Context(), clientv3.LeaseID(id))
		require.NoError(t, err)

		left := leases.Of(successor).Remaining(id)
		want := ttl*time.Second + c.Config(first).Election - time.Since(moved)
		if renewed.TTL != ttl || left < want {
			t.Errorf("%s: got a TTL of %d s and %v left, want %d s and at least %v", name, renewed.TTL, left, ttl, want)
		}
	}

	// Even during the extra time, a renewal replaces a lower checkpoint, which is all that a third leader would know.
	leases.Of(successor).ProposeCheckpoint(t.Context(), successor.Term(), hold, 100)
	began := time.Now()
	require.Must(etcd.KeepAliveOnce(t.Context(), clientv3.LeaseID(hold)))(t)
	awaitLog(t, etcd)
	if got := leases.Of(c.Members[first]).Checkpoints()[hold]; got < ttl-int64(time.Since(began)/time.Second) {
		t.Errorf("after a renewal: got a checkpoint of %d s, want %d", got, ttl)
	}
}

// Until a leader has applied a change of members, it may count a majority that its successor does not need.
func TestLeaderMustHaveAppliedChangesOfMembers(t *testing.T) {
	t.Parallel()
	c := startCalmCluster(t)
	i := c.Leader(t.Context())
	leader, follower := c.Members[i], c.MemberClient(t, (i+1)%3)
	unblock := leases.Of(leader).BlockApply()
	defer unblock()
	awaitLog(t, follower)
	require.NoError(t, leases.AwaitConfirmation(t.Context(), leader)) // other writes in the backlog do not matter

	taken := "http://" + c.Config(i).ListenPeer[0]
	_, _ = follower.MemberUpdate(t.Context(), c.Members[(i+2)%3].ID(), []string{taken}) // refused only when it is applied
	briefly, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := leases.AwaitConfirmation(briefly, leader); err == nil {
		t.Error("before it has applied the change: got a confirmation, want none")
	}
}

// A lease that was granted through a follower is not gone just because the leader has yet to apply it.
func TestUnknownLeaseWaitsForTheBacklog(t *testing.T) {
	t.Parallel()
	c := startCalmCluster(t)
	leader := c.Leader(t.Context())
	follower := c.MemberClient(t, (leader+1)%3)
	unblock := leases.Of(c.Members[leader]).BlockApply()
	defer unblock()
	awaitLog(t, follower)
	granted, err := follower.Grant(t.Context(), 200)
	require.NoError(t, err)

	briefly, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := follower.KeepAliveOnce(briefly, granted.ID); err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("while the leader lags: got %v, want no answer", err)
	}

	unblock()
	_, err = follower.KeepAliveOnce(t.Context(), granted.ID)
	require.NoError(t, err)
}

// A commit takes two syncs, during which no renewal is answered.
func TestRevocationsShareCommits(t *testing.T) {
	t.Parallel()
	const revocations, commitInterval = 200, 100 * time.Millisecond // etcd's default
	c := clustertest.Start(t, 1)
	etcd := c.Client(t)
	member := leases.Of(c.Members[0])
	var ids []clientv3.LeaseID
	for range revocations {
		granted, err := etcd.Grant(t.Context(), 200)
		require.NoError(t, err)
		ids = append(ids, granted.ID)
	}

	began, before := time.Now(), member.Commits()
	for _, id := range ids {
		_, err := etcd.Revoke(t.Context(), id)
		require.NoError(t, err)
	}
	if got, want := member.Commits()-before, int64(time.Since(began)/commitInterval)+10; got > want {
		t.Errorf("got %d commits for %d revocations, want at most %d", got, revocations, want)
	}

	c.Kill(0)
	c.Restart()
	left, err := c.Client(t).Leases(t.Context())
	require.NoError(t, err)
	if len(left.Leases) != 0 {
		t.Errorf("after a restart: got %d leases, want none", len(left.Leases))
	}
}

// An election ends the attempt that is stuck at the former leader, but not the next attempt.
func TestForwardedRenewalOutlastsAnElection(t *testing.T) {
	t.Parallel()
	c := startCalmCluster(t)
	i := c.Leader(t.Context())
	leader, follower := c.MemberClient(t, i), c.MemberClient(t, (i+1)%3)
	known := leasedClaim(t, leader, "", 200)

	defer leases.Of(c.Members[i]).BlockApply()()
	awaitLog(t, follower)
	stuck := leasedClaim(t, follower, "", 200)

	// The answer to the second renewal shows that the follower has begun the first.
	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	stream := require.Must(pb.NewLeaseClient(follower.ActiveConnection()).LeaseKeepAlive(ctx))(t)
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: stuck}))
	require.NoError(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: known}))
	require.Must(stream.Recv())(t)

	require.Must(leader.MoveLeader(ctx, c.Members[(i+2)%3].ID()))(t)
	if got, err := stream.Recv(); got.GetID() != stuck || got.GetTTL() != 200 {
		t.Errorf("got %v, %v; want a TTL of 200 s for the lease %d", got, err, stuck)
	}
}

// Without free slots, every renewal that has to wait would hold up its stream.
func TestWaitingRenewalsFreeTheirSlots(t *testing.T) {
	t.Parallel()
	r := leases.RenewalsFor(clustertest.Start(t, 1).Members[0])
	info := &grpc.StreamServerInfo{FullMethod: pb.Lease_LeaseKeepAlive_FullMethodName}
	handle := func(srv any, stream grpc.ServerStream) error { return r.Stream(srv, stream, info, nil) }

	const unknown = 12345 // The renewal of an unknown lease always waits.
	abandoned, giveUp := context.WithCancel(t.Context())
	giveUp()
	for range 3 {
		_, _ = leases.RenewOne(abandoned, handle, unknown)
		require.Must(leases.RenewOne(t.Context(), handle, unknown))(t)
	}

	require.Eventually(t, require.Timeout, 10*time.Millisecond, "all slots are free", func() bool {
		return r.Waiting() == 0
	})
}

// While a list of expired leases waits, an election may give a lease more time, or a client may use its ID again.
func TestOldExpiryRevokesNoLiveLease(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	member, etcd, ctx := leases.Of(c.Members[0]), c.Client(t), t.Context()
	extended := leasedClaim(t, etcd, "", 200)
	reused := int64(require.Must(etcd.Grant(ctx, 2))(t).ID)
	lists := map[int64]func(){extended: member.ListAsExpired(extended), reused: member.ListAsExpired(reused)}

	again := &pb.LeaseGrantRequest{ID: reused, TTL: 200}
	require.Eventually(t, require.Timeout, 100*time.Millisecond, "the short lease's ID is free", func() bool {
		return require.ErrOf(pb.NewLeaseClient(etcd.ActiveConnection()).LeaseGrant(ctx, again)) == nil
	})

	for id, revoke := range lists {
		revoke()
		if err := member.Renew(ctx, id); err != nil {
			t.Errorf("a live lease (with a reused ID: %t): got %v, want it renewed", id == reused, err)
		}
	}
}
