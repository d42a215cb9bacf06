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
	const written = 40 << 20 // more than the leader keeps of its log; deletes of a missing key leave the database small
	for range written >> 20 {
		_, err := etcd.Delete(t.Context(), strings.Repeat("x", 1<<20))
		require.NoError(t, err)
	}
	eventually(t, "the leader has trimmed its log", func() bool {
		put(t, etcd, "k", "new")
		return c.Members[leader].LogBytes() < written-4<<20
	})

	c.Restart(follower)
	eventually(t, "the follower has switched", func() bool { return log.FilterMessage("closed old backend file").Len() > 0 })
	c.Kill(follower)

	index := log.FilterMessage("applied snapshot").All()[0].ContextMap()["incoming-leader-snapshot-index"]
	require.NoError(t, os.Rename(db, filepath.Join(filepath.Dir(db), fmt.Sprintf("%016x.snap.db", index))))
	require.NoError(t, os.Rename(old, db))

	c.Restart(follower)
	got, err := c.MemberClient(t, follower).Get(t.Context(), "k", clientv3.WithSerializable())
	if err != nil || len(got.Kvs) != 1 {
		t.Errorf("got %v and %v, want the key that the follower has received", got, err)
	}
}
