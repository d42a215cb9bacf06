package leases_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/internal/leases"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// awaitLog waits until all that has been proposed so far is applied or dropped.
func awaitLog(t *testing.T, etcd *clientv3.Client) {
	t.Helper()
	_, err := etcd.Put(t.Context(), "behind", "the checkpoint")
	require.NoError(t, err)
}

// leasedClaim puts a claim of a kind under a new lease, in a namespace that is not the member's.
func leasedClaim(t *testing.T, etcd *clientv3.Client, kind string, ttl int64) int64 {
	t.Helper()
	granted, err := etcd.Grant(t.Context(), ttl)
	require.NoError(t, err)
	key := fmt.Sprintf("elsewhere/lock/a/@/%x-0", granted.ID)
	_, err = etcd.Put(t.Context(), key, keys.ClaimValue{Kind: kind}.Encode(), clientv3.WithLease(granted.ID))
	require.NoError(t, err)
	return int64(granted.ID)
}

// awaitCheckpoint waits until a lease has a checkpoint that does not exceed most, in seconds.
func awaitCheckpoint(t *testing.T, m *cluster.Member, id, most int64) {
	t.Helper()
	require.Eventually(t, time.Minute, 20*time.Millisecond, fmt.Sprintf("a checkpoint of at most %d s", most), func() bool {
		seconds := leases.Of(m).Checkpoints()[id]
		return seconds > 0 && seconds <= most
	})
}

// After the leader's crash, a lease has what it had left: neither less, nor its whole TTL.
func TestTimeLeftSurvivesTheLeader(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	i := c.Leader(t.Context())
	etcd := c.MemberClient(t, (i+1)%3)

	began := time.Now()
	running := map[int64]int64{ // TTLs by lease
		leasedClaim(t, etcd, keys.KindHold, 200): 200,
		leasedClaim(t, etcd, "", 3600):           3600,
	}
	renewed, session := leasedClaim(t, etcd, keys.KindHold, 200), leasedClaim(t, etcd, "", 200)
	for id, ttl := range running {
		awaitCheckpoint(t, c.Members[i], id, ttl-6)
	}
	awaitCheckpoint(t, c.Members[i], renewed, 200-6)

	renewal := time.Now()
	_, err := etcd.KeepAliveOnce(t.Context(), clientv3.LeaseID(renewed))
	require.NoError(t, err)
	if seconds, ok := leases.Of(c.Members[i]).Checkpoints()[session]; ok {
		t.Errorf("a session has a checkpoint of %d s, want none", seconds)
	}

	c.Kill(i)
	c.WaitHealthy()

	check := func(id, ttl int64, since time.Time, most int64) {
		t.Helper()
		left, err := etcd.TimeToLive(t.Context(), clientv3.LeaseID(id))
		require.NoError(t, err)
		if least := ttl - int64(time.Since(since)/time.Second) - 1; left.TTL < least || left.TTL > most || left.GrantedTTL != ttl {
			t.Errorf("got %d s left of %d, want %d to %d of %d", left.TTL, left.GrantedTTL, least, most, ttl)
		}
	}
	for id, ttl := range running {
		check(id, ttl, began, ttl-5)
	}
	check(renewed, 200, renewal, 201)
}

// A checkpoint is on its way when the lease is renewed.
func TestRenewalOutlastsCheckpoints(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	m, etcd := c.Members[0], c.Client(t)
	id := leasedClaim(t, etcd, keys.KindHold, 200)
	awaitCheckpoint(t, m, id, 200)

	for range 50 {
		began := time.Now()
		leases.Of(m).ProposeCheckpoint(t.Context(), m.Term(), id, 100)
		require.NoError(t, leases.Of(m).Renew(t.Context(), id))
		awaitLog(t, etcd)
		if got := leases.Of(m).Checkpoints()[id]; got < 200-int64(time.Since(began)/time.Second) {
			t.Fatalf("after a renewal: got a checkpoint of %d s, want 200", got)
		}
	}
}

// A leader computes a checkpoint, pauses, and proposes it as a follower.
func TestCheckpointOfAFormerLeader(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	i := c.Leader(t.Context())
	former, etcd := c.Members[i], c.MemberClient(t, i)
	id := leasedClaim(t, etcd, keys.KindHold, 200)
	term := former.Term()

	_, err := etcd.MoveLeader(t.Context(), c.Members[(i+1)%3].ID())
	require.NoError(t, err)
	c.WaitHealthy()
	awaitCheckpoint(t, former, id, 200)

	leases.Of(former).ProposeCheckpoint(t.Context(), term, id, 1)
	awaitLog(t, etcd)
	if got := leases.Of(former).Checkpoints()[id]; got == 1 {
		t.Error("the checkpoint of an earlier term was applied")
	}
}

// A member leads for a second time. The checkpoint that it remembers from its first term has been lowered in between.
func TestRenewalAtALeaderThatReturns(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	clients := []*clientv3.Client{c.MemberClient(t, 0), c.MemberClient(t, 1), c.MemberClient(t, 2)}
	elect := func(i int) {
		t.Helper()
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the leadership has moved", func() bool {
			leader := c.Leader(t.Context())
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := clients[leader].MoveLeader(ctx, c.Members[i].ID())
			return err == nil
		})
		c.WaitHealthy()
	}

	first := c.Leader(t.Context())
	second := (first + 1) % 3
	id := leasedClaim(t, clients[first], keys.KindHold, 200)
	awaitCheckpoint(t, c.Members[first], id, 200)

	elect(second)
	leases.Of(c.Members[second]).ProposeCheckpoint(t.Context(), c.Members[second].Term(), id, 150)
	awaitLog(t, clients[second])
	elect(first)

	began := time.Now()
	_, err := clients[first].KeepAliveOnce(t.Context(), clientv3.LeaseID(id))
	require.NoError(t, err)
	awaitLog(t, clients[first])
	if got := leases.Of(c.Members[first]).Checkpoints()[id]; got < 200-int64(time.Since(began)/time.Second) {
		t.Errorf("after a renewal: got a checkpoint of %d s, want 200", got)
	}
}

// Holds share their entries, and renewals that come in time need none.
func TestCheckpointsAreCheap(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	m, etcd := c.Members[0], c.Client(t)
	renewed := []int64{leasedClaim(t, etcd, "", 200), leasedClaim(t, etcd, keys.KindHold, 200)}
	var last int64
	for range 300 {
		last = leasedClaim(t, etcd, keys.KindHold, 200)
	}
	awaitCheckpoint(t, m, last, 200)

	began, before := time.Now(), leases.Of(m).AppliedIndex()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the last hold has its next checkpoint", func() bool {
		for _, id := range renewed {
			require.NoError(t, leases.Of(m).Renew(t.Context(), id))
		}
		return leases.Of(m).Checkpoints()[last] < 200
	})
	if entries, most := leases.Of(m).AppliedIndex()-before, uint64(time.Since(began)/time.Second)+3; entries > most {
		t.Errorf("got %d entries in %v, want at most %d", entries, time.Since(began), most)
	}
}

// A checkpoint counts only once it has been applied. Both a renewal and the next tick replace one that was lost.
func TestLostCheckpointIsWrittenAgain(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	m, etcd := c.Members[0], c.Client(t)
	checkpointer := leases.Of(m)
	id := leasedClaim(t, etcd, keys.KindHold, 200)
	awaitCheckpoint(t, m, id, 200)

	const applied = 50
	lose := func(seconds int64) {
		checkpointer.ProposeCheckpoint(t.Context(), m.Term(), id, applied)
		awaitLog(t, etcd)
		checkpointer.LoseCheckpoint(t.Context(), id, seconds)
	}

	lose(200)
	require.NoError(t, checkpointer.Renew(t.Context(), id))
	if got := checkpointer.Checkpoints()[id]; got <= applied {
		t.Errorf("after a renewal: got a checkpoint of %d s, want 200", got)
	}

	lose(1) // This one never falls behind the countdown, so only its loss makes another one due.
	require.Eventually(t, require.Timeout, 20*time.Millisecond, "the lost checkpoint is replaced", func() bool {
		return checkpointer.Checkpoints()[id] > applied
	})
}

// A scan has seen one lease before its claim, and another ID as a session. Both get checkpoints once they are holds.
func TestScansFollowTheLeases(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	m, etcd, ctx := c.Members[0], c.Client(t), t.Context()

	empty := int64(require.Must(etcd.Grant(ctx, 200))(t).ID)
	reused := leasedClaim(t, etcd, "", 200)
	ended := leasedClaim(t, etcd, keys.KindHold, 200)
	awaitCheckpoint(t, m, ended, 200)

	require.Must(etcd.Revoke(ctx, clientv3.LeaseID(ended)))(t)
	require.Must(etcd.Revoke(ctx, clientv3.LeaseID(reused)))(t)
	again := &pb.LeaseGrantRequest{ID: reused, TTL: 200}
	require.Must(pb.NewLeaseClient(etcd.ActiveConnection()).LeaseGrant(ctx, again))(t)

	hold := keys.ClaimValue{Kind: keys.KindHold}.Encode()
	for _, id := range []int64{empty, reused} {
		key := fmt.Sprintf("elsewhere/lock/a/@/%x-0", id)
		require.Must(etcd.Put(ctx, key, hold, clientv3.WithLease(clientv3.LeaseID(id))))(t)
	}

	awaitCheckpoint(t, m, empty, 200)
	awaitCheckpoint(t, m, reused, 200)
	if got := leases.Of(m).Countdowns(); got != 2 {
		t.Errorf("got %d countdowns, want 2, and none for the hold that has ended", got)
	}
}
