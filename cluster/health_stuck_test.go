package cluster_test

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A lock is not stuck merely because it has waiters. A break is counted once it is applied, and its lease
// is not counted as a session. A session is counted whatever its TTL.
func TestMetricsOfStuckLocksAndBreaks(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	m, etcd := c.Members[0], c.Client(t)
	space, _ := keys.NewSpace("")
	a, b, other := grant(t, etcd, 3000), grant(t, etcd, 3607), grant(t, etcd, int64(keys.BreakTTL.Seconds()))
	queue := func(prefix string, purpose keys.Purpose, leases ...int64) {
		t.Helper()
		claim := keys.ClaimValue{Since: time.Now().Add(-time.Hour), Claimant: keys.Claimant{Labels: purpose.Labels()}}
		for n, lease := range leases {
			_, err := etcd.Put(t.Context(), keys.ClaimIn(prefix, lease, n), claim.Encode(), clientv3.WithLease(clientv3.LeaseID(lease)))
			require.NoError(t, err)
		}
	}

	queue(space.Queue("busy"), "", other, a)
	queue(space.Queue("election"), keys.Election, a, b)
	queue(space.Queue("unwanted"), "", 0)
	put(t, etcd, space.Limit("one moves"), "2")
	queue(space.Permits("one moves"), "", 0, a, b)

	queue(space.Queue("no lease"), "", 0, other)
	queue(space.Queue("cycle/1"), "", a, b)
	queue(space.Queue("cycle/2"), "", b, a)
	put(t, etcd, space.Limit("none moves"), "1")
	queue(space.Permits("none moves"), "", 0, a)

	lease := clientv3.LeaseID(grant(t, etcd, int64(keys.BreakTTL.Seconds())))
	record := func(name string) []clientv3.Op {
		return []clientv3.Op{clientv3.OpPut(space.Break(name, false, 1), "{}", clientv3.WithLease(lease))}
	}
	_, err := etcd.Txn(t.Context()).Then(clientv3.OpTxn(nil, record("applied"), record("not applied"))).Commit()
	require.NoError(t, err)

	awaitMetric(t, m, "fencelock_locks_stuck", 4)
	awaitMetric(t, m, "fencelock_sessions", 3)
	awaitMetric(t, m, "fencelock_breaks_total", 1)
}

// The age of the oldest waiter ignores standbys in elections and partitions, which do not expect to get their turn.
// The age of the oldest claim also ignores their holders.
func TestMetricOfTheOldestWaiter(t *testing.T) {
	t.Parallel()
	space, _ := keys.NewSpace("")
	for _, prefix := range []string{space.Queue("hung"), space.Permits("hung")} {
		c := startMonitored(t, 1, nil)
		m, etcd := c.Members[0], c.Client(t)
		queue := func(prefix string, claim keys.ClaimValue, ages ...time.Duration) {
			t.Helper()
			for n, age := range ages {
				claim.Since = time.Now().Add(-age)
				lease := grant(t, etcd, 3000)
				_, err := etcd.Put(t.Context(), keys.ClaimIn(prefix, lease, n), claim.Encode(), clientv3.WithLease(clientv3.LeaseID(lease)))
				require.NoError(t, err)
			}
		}

		const day = 24 * time.Hour
		queue(space.Queue("election"), keys.ClaimValue{Claimant: keys.Claimant{Labels: keys.Election.Labels()}}, day, day)
		queue(space.Queue("group/0"), keys.ClaimValue{Claimant: keys.Claimant{Labels: keys.Partition.Labels()}}, day, day)
		queue(space.Queue("group/workers"), keys.ClaimValue{
			Claimant: keys.Claimant{Labels: keys.Workers.Labels()},
			Mode:     keys.Shared,
		}, day, day)
		put(t, etcd, space.Limit("hung"), "1")
		queue(prefix, keys.ClaimValue{}, 3*time.Hour, time.Hour, time.Minute)

		awaitMetric(t, m, "fencelock_waiters", 4)
		if got := metric(t, m, "fencelock_oldest_waiter_age_seconds"); got < 3600 || got > 7200 {
			t.Errorf("%s: got %v s, want about an hour", prefix, got)
		}
		if got := metric(t, m, "fencelock_oldest_claim_age_seconds"); got < 3*3600 || got > 4*3600 {
			t.Errorf("%s: got %v s for the oldest claim, want about three hours", prefix, got)
		}
	}
}
