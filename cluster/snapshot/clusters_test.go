package snapshot_test

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A snapshot names its cluster and members as the cluster itself does, whichever member it comes from.
func TestSnapshotNamesItsCluster(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), clustertest.Start(t, 1)
	save := func(etcd *clientv3.Client) snapshot.Info {
		t.Helper()
		info := mustSave(t, etcd, filepath.Join(t.TempDir(), "s.db"))
		list := require.Must(etcd.MemberList(ctx))(t)
		if info.ClusterID != list.Header.ClusterId || len(info.Members) != len(list.Members) {
			t.Errorf("got the cluster %x with %v, want %x with %v", info.ClusterID, info.Members, list.Header.ClusterId, list.Members)
		}
		for _, m := range list.Members {
			if !slices.Contains(info.Members, snapshot.Member{ID: m.ID, Name: m.Name}) {
				t.Errorf("got the members %v, want %v among them", info.Members, m)
			}
		}
		return info
	}
	first := save(c.Client(t))

	joiner := c.Join()
	save(c.MemberClient(t, joiner))

	c.Kill(joiner)
	dir := require.Must(snapshot.OpenDir(c.Config(joiner).DataDir))(t)
	defer dir.Close()
	salvaged := require.Must(dir.Save(ctx, snapshot.SaveConfig{Path: filepath.Join(t.TempDir(), "s.db")}))(t)
	if salvaged.ClusterID != first.ClusterID {
		t.Errorf("got the cluster %x from a directory, want %x", salvaged.ClusterID, first.ClusterID)
	}

	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	mustRestore(t, first.Path, cfg.DataDir, floor)
	cfg.TokenFloor = 0
	if restored := save(newEtcd(t, startAll(t, cfg)...)); restored.ClusterID == first.ClusterID {
		t.Errorf("got the cluster %x after a restore, want another", restored.ClusterID)
	}
}

// A file that does not say which cluster it is from is still a sound snapshot.
func TestSnapshotWithoutAClusterID(t *testing.T) {
	t.Parallel()
	saved := mustSave(t, clustertest.Start(t, 1).Client(t), filepath.Join(t.TempDir(), "s.db"))
	key := []byte("fencelockClusterID")

	for name, edit := range map[string]func(*bbolt.Bucket) error{
		"from an earlier release": func(b *bbolt.Bucket) error { return b.Delete(key) },
		"after etcd's restore":    func(b *bbolt.Bucket) error { return b.Put(key, []byte("c1 a1")) }, // a1 was never a member
		"with an unreadable note": func(b *bbolt.Bucket) error { return b.Put(key, []byte("?")) },
	} {
		content, path := require.File(t, saved.Path), filepath.Join(t.TempDir(), "edited.db")
		require.NoError(t, os.WriteFile(path, []byte(content[:len(content)-sha256.Size]), 0o600))
		db := require.Must(bbolt.Open(path, 0o600, nil))(t)
		require.NoError(t, db.Update(func(tx *bbolt.Tx) error { return edit(tx.Bucket(schema.Cluster.Name())) }))
		require.NoError(t, db.Close())
		edited := []byte(require.File(t, path))
		sum := sha256.Sum256(edited)
		require.NoError(t, os.WriteFile(path, append(edited, sum[:]...), 0o600))

		got := mustRestore(t, path, filepath.Join(t.TempDir(), "data"), floor).Snapshot
		if got.ClusterID != 0 || !slices.Equal(got.Members, saved.Members) {
			t.Errorf("%s: got the cluster %x with %v, want 0 with %v", name, got.ClusterID, got.Members, saved.Members)
		}
	}
}
