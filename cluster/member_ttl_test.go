//go:build long

package cluster_test

import (
	"os"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// One member's election timeout is raised. However it learns of a lease, all members have the TTL that was granted.
func TestMembersAgreeOnTTLs(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Election: slowElection})
	leader := c.Leader(t.Context())
	follower := (leader + 1) % 3
	etcd := c.MemberClient(t, leader)

	const short, raised = 60, 75 // seconds
	cfg := c.Config(follower)
	cfg.Election = 50 * time.Second
	changed := c.Members[follower]
	start := func() {
		m, err := cluster.Start(t.Context(), cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = m.Kill() })
		changed = m
	}
	grant := func(through *clientv3.Client) *clientv3.LeaseGrantResponse {
		granted, err := through.Grant(t.Context(), short)
		require.NoError(t, err)
		return granted
	}
	wantTTL := func(what string, granted *clientv3.LeaseGrantResponse, want int64) {
		t.Helper()
		for _, m := range []*cluster.Member{c.Members[leader], changed} {
			eventually(t, "the member knows the lease", func() bool { return m.LeaseTTL(int64(granted.ID)) > 0 })
			if got := m.LeaseTTL(int64(granted.ID)); got != want || granted.TTL != want {
				t.Errorf("%s: %d s were promised, and a member has %d, want %d", what, granted.TTL, got, want)
			}
		}
	}

	older := grant(c.MemberClient(t, follower))
	c.Stop(follower)
	database := require.File(t, databasePath(cfg))
	start()
	wantTTL("a lease from before the change", older, short)
	wantTTL("a lease of the changed member", grant(newEtcd(t, changed)), raised)
	applied := grant(etcd)
	wantTTL("a lease of another member", applied, short)

	// A crash loses the latest commits of the database, which the member then replays from its log.
	put(t, newEtcd(t, changed), "k", "v") // so that the log says that the grant is committed
	require.NoError(t, changed.Kill())
	require.NoError(t, os.WriteFile(databasePath(cfg), []byte(database), 0o600))
	start()
	wantTTL("a replayed lease", applied, short)

	require.NoError(t, changed.Kill())
	missed := grant(etcd)
	require.Must(etcd.KeepAlive(t.Context(), missed.ID))(t) // the next two steps can outlast the TTL
	outrunLog(t, c.Members[leader], etcd)
	start()
	wantTTL("a lease from a snapshot", missed, short)
}
