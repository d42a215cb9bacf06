//go:build long

package cluster_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A power cut may undo the rename by which etcd switches to the leader's database. A second link to the old file keeps what
// etcd writes to it afterwards, so the test can undo the rename itself.
func TestSwitchToReceivedDatabaseIsUndone(t *testing.T) {
	t.Parallel()
	var logs [3]*observer.ObservedLogs
	c := clustertest.StartConfig(t, clustertest.Config{
		Election: slowElection, // a new leader might send its database a second time
		Edit: func(i int, cfg *cluster.Config) {
			core, seen := observer.New(zap.DebugLevel)
			cfg.Logger, logs[i] = zap.New(core), seen
		},
	})
	leader := c.Leader(t.Context())
	follower := (leader + 1) % 3
	etcd, log := c.MemberClient(t, leader), logs[follower]
	db, old := databasePath(c.Config(follower)), filepath.Join(filepath.Dir(c.Config(follower).DataDir), "old.db")

	c.Kill(follower)
	require.NoError(t, os.Link(db, old))
	outrunLog(t, c.Members[leader], etcd)

	c.Restart(follower)
	eventually(t, "the follower has switched", func() bool { return log.FilterMessage("closed old backend file").Len() > 0 })
	c.Kill(follower)

	index := log.FilterMessage("applied snapshot").All()[0].ContextMap()["incoming-leader-snapshot-index"]
	require.NoError(t, os.Rename(db, filepath.Join(filepath.Dir(db), fmt.Sprintf("%016x.snap.db", index))))
	require.NoError(t, os.Rename(old, db))

	dir := require.Must(snapshot.OpenDir(c.Config(follower).DataDir))(t)
	saved := require.Must(dir.Save(t.Context(), snapshot.SaveConfig{Path: filepath.Join(t.TempDir(), "survivor.db")}))(t)
	dir.Close()
	if saved.Keys == 0 {
		t.Error("got an empty snapshot of the directory, want one of the received database")
	}

	c.Restart(follower)
	got, err := c.MemberClient(t, follower).Get(t.Context(), "k", clientv3.WithSerializable())
	if err != nil || len(got.Kvs) != 1 {
		t.Errorf("got %v and %v, want the key that the follower has received", got, err)
	}
}

// outrunLog writes until a follower that is down can catch up only by a snapshot. It leaves the key k with the value "new".
func outrunLog(t *testing.T, leader *cluster.Member, etcd *clientv3.Client) {
	t.Helper()
	const written = 40 << 20 // more than the leader keeps of its log; deletes of a missing key leave the database small
	for range written >> 20 {
		_, err := etcd.Delete(t.Context(), strings.Repeat("x", 1<<20))
		require.NoError(t, err)
	}
	eventually(t, "the leader has trimmed its log", func() bool {
		put(t, etcd, "k", "new")
		return leader.LogBytes() < written-4<<20
	})
}

// A snapshot gives etcd a new applier, which must not go back to checking every key of a lease for each put.
// The test counts the allocations of the whole process, so it does not run in parallel with others.
func TestLeasesAreCheckedOnceAfterASnapshot(t *testing.T) {
	core, log := observer.New(zap.DebugLevel)
	c := clustertest.StartConfig(t, clustertest.Config{
		Election: slowElection,
		Edit:     func(_ int, cfg *cluster.Config) { cfg.Logger = zap.New(core) },
	})
	ctx := t.Context()
	leader := c.Leader(ctx)
	follower := (leader + 1) % 3
	etcd := c.MemberClient(t, leader)

	const keys = 3000
	lease, err := etcd.Grant(ctx, 300)
	require.NoError(t, err)
	for batch := range keys / 100 {
		var puts []clientv3.Op
		for i := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("held/%d/%d", batch, i), "", clientv3.WithLease(lease.ID)))
		}
		require.NoError(t, require.ErrOf(etcd.Txn(ctx).Then(puts...).Commit()))
	}

	c.Kill(follower)
	outrunLog(t, c.Members[leader], etcd)
	c.Restart(follower)
	eventually(t, "the follower has a snapshot", func() bool { return log.FilterMessage("applied snapshot").Len() > 0 })

	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	require.NoError(t, require.ErrOf(etcd.RoleAdd(ctx, "holder")))
	require.NoError(t, require.ErrOf(etcd.RoleGrantPermission(ctx, "holder", "held/", "held0", readWrite)))
	require.NoError(t, require.ErrOf(etcd.UserAdd(ctx, "holder", "secret")))
	require.NoError(t, require.ErrOf(etcd.UserGrantRole(ctx, "holder", "holder")))
	enableUsers(t, c.MemberClient(t, follower))

	holder, err := clientv3.New(clientv3.Config{
		Endpoints: []string{c.Endpoint(follower)}, // which answers only after it has applied the put
		Username:  "holder",
		Password:  "secret",
		Logger:    zap.NewNop(),
	})
	require.NoError(t, err)
	defer holder.Close()

	got := testing.AllocsPerRun(100, func() {
		require.NoError(t, require.ErrOf(holder.Put(ctx, "held/more", "", clientv3.WithLease(lease.ID))))
	})
	t.Logf("%.0f allocations for a put", got)
	if got > 3*keys {
		t.Errorf("got %.0f allocations for a put, want fewer than a check of %d keys takes", got, keys)
	}
}
