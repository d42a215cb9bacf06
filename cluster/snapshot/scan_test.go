package snapshot_test

import (
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A snapshot has the cluster's revision, whatever the last change was. With a lower one, Save would refuse every
// backup of a quiet cluster as too old, and Restore would accept a floor below the old cluster's tokens.
func TestRevisionAfterEveryKindOfChange(t *testing.T) {
	t.Parallel()
	etcd, ctx := clustertest.Start(t, 1).Client(t), t.Context()
	wantRevision := func(change string) int64 {
		t.Helper()
		want := require.Must(snapshot.Revision(ctx, etcd))(t)
		info := require.Must(snapshot.Save(ctx, etcd, snapshot.SaveConfig{Path: filepath.Join(t.TempDir(), "backup.db")}))(t)
		if info.Revision != want {
			t.Errorf("after %s: got revision %d, want %d", change, info.Revision, want)
		}
		return want
	}

	lease := require.Must(etcd.Grant(ctx, 600))(t).ID
	put(t, etcd, "leased", "", clientv3.WithLease(lease))
	put(t, etcd, "plain", "")
	wantRevision("a put")

	require.Must(etcd.Delete(ctx, "plain"))(t)
	wantRevision("a deletion")

	require.Must(etcd.Revoke(ctx, lease))(t)
	last := wantRevision("the end of a lease")

	require.Must(etcd.Compact(ctx, last, clientv3.WithCompactPhysical()))(t)
	wantRevision("a compaction")
}
