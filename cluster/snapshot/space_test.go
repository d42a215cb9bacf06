package snapshot_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The fences of a namespace are removed while its locks have no records. A restore drops its
// claims all the same, and no record that looks like one.
func TestRestoreDropsClaimsOfANamespaceWithoutFences(t *testing.T) {
	t.Parallel()
	etcd := clustertest.Start(t, 1).Client(t)
	put(t, etcd, "team/lock/a/@/1-0", "{}")
	put(t, etcd, "team/semaphore/a/@/1-0", "{}")
	put(t, etcd, "fencelock/kv/a/lock/b/@/1-0", "a record")
	put(t, etcd, "app/lock/kv/a/@/1-0", "a record in the namespace app/lock/")

	file := filepath.Join(t.TempDir(), "snapshot.db")
	mustSave(t, etcd, file)
	if r := mustRestore(t, file, filepath.Join(t.TempDir(), "data"), 0); r.Dropped != 2 {
		t.Errorf("got %d keys dropped, want the 2 claims", r.Dropped)
	}
}

// Request IDs keep their values and their revisions, from which their ages are counted, whatever their keys look like.
func TestRestoreKeepsRequestIDs(t *testing.T) {
	t.Parallel()
	etcd := clustertest.Start(t, 1).Client(t)
	value := keys.RequestValue{Remember: time.Hour, Result: []byte("paid")}.Encode()
	put(t, etcd, "team/fence/a", string(keys.FenceValueOf(1)))

	revisions := map[string]int64{}
	for _, lock := range []string{"fencelock/fence/a", "fencelock/fence/a/lock/b", "app/semaphore/fence/a", "team/lock/fence/a"} {
		for _, id := range []string{"1", "lock/a/@/1-0", "/@seal/1", "fence/b", "\xff\x00"} {
			key := lock + "/@/request/" + id
			revisions[key] = put(t, etcd, key, value)
		}
	}
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the ages are saved", func() bool {
		return require.Must(etcd.Get(t.Context(), keys.AgesKey))(t).Count == 1
	})

	file := filepath.Join(t.TempDir(), "snapshot.db")
	mustSave(t, etcd, file)
	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	mustRestore(t, file, cfg.DataDir, floor)
	apply(t, cfg)
	restored := newEtcd(t, startAll(t, cfg)...)

	for key, revision := range revisions {
		got := require.Must(restored.Get(t.Context(), key))(t).Kvs
		if len(got) != 1 || string(got[0].Value) != value || got[0].ModRevision != revision {
			t.Errorf("%q: got %v, want it unchanged at revision %d", key, got, revision)
		}
	}
	if ages := require.Must(restored.Get(t.Context(), keys.AgesKey))(t).Kvs; len(ages) != 1 || ages[0].CreateRevision >= floor {
		t.Errorf("got the ages %v, want those of the snapshot", ages)
	}
}
