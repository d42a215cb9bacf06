package cluster_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// remembered returns the value of a request ID.
func remembered(d time.Duration) string {
	return keys.RequestValue{Remember: d, Result: []byte("paid")}.Encode()
}

// awaitExpiry waits until a key is gone, and fails if that is sooner than remember after a time before its put.
func awaitExpiry(t *testing.T, etcd *clientv3.Client, key string, began time.Time, remember time.Duration) {
	t.Helper()
	require.Eventually(t, time.Minute, 20*time.Millisecond, "the ID is gone", func() bool {
		resp, err := etcd.Get(t.Context(), key)
		return err == nil && resp.Count == 0
	})
	if took := time.Since(began); took < remember {
		t.Errorf("%q was removed after %v, want at least %v", key, took, remember)
	}
}

// In a store that nobody writes to, the leader removes the IDs that have expired, in any namespace, and nothing else.
func TestRequestIDsExpire(t *testing.T) {
	t.Parallel()
	etcd := newEtcd(t, startMember(t, singleConfig(t)))
	short := remembered(time.Second)
	kept := map[string]string{
		"fencelock/fence/a/@/request/long":    remembered(time.Hour),
		"fencelock/fence/a/@/request/foreign": "1 not ours",
		"garden/a/@/request/1":                short,

		// A record that would be an ID in another namespace.
		"fencelock/kv/x/fence/y/@/request/1": short, "fencelock/fence/x/fence/y": oldFence,
	}

	const last = "fencelock/fence/a/@/request/last"
	all := maps.Clone(kept)
	all[last] = remembered(3 * time.Second)
	for _, lock := range []string{"fencelock/fence/a", "fencelock/fence/a/lock/b", "fencelock/fence/a/kv/b", "team/kv/fence/a"} {
		for _, id := range []string{"1", "/@/", "x/@/writer", "/@seal/1/0", "/@broken/1", "fence/b", "\xff\x00"} {
			all[lock+"/@/request/"+id] = short
		}
	}
	began := time.Now()
	putAll(t, etcd, all)

	awaitExpiry(t, etcd, last, began, 3*time.Second)
	got := slices.DeleteFunc(storedKeys(t, etcd), func(key string) bool { return key == keys.AgesKey })
	if want := slices.Sorted(maps.Keys(kept)); !slices.Equal(got, want) {
		t.Errorf("got keys\n%q, want\n%q", got, want)
	}

	// The earlier ID of this name has left nothing behind that would make a new one look old.
	began = time.Now()
	put(t, etcd, last, short)
	awaitExpiry(t, etcd, last, began, time.Second)
}

// A full store cannot save the ages, but it gets its space back.
func TestRequestIDsExpireInAFullStore(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	etcd, began := c.Client(t), time.Now()
	put(t, etcd, "fencelock/fence/a/@/request/1", remembered(2*time.Second))
	c.SetFull(t, true)
	awaitExpiry(t, etcd, "fencelock/fence/a/@/request/1", began, 2*time.Second)
}

// Each leader goes on where the last one has stopped, even if it has only just started.
func TestRequestIDsAgeAcrossRestarts(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 3, Edit: func(_ int, cfg *cluster.Config) {
		cfg.Retention = time.Second // also the time between two saves
	}})
	etcd, began := c.Client(t), time.Now()
	id := require.Must(etcd.Put(t.Context(), "fencelock/fence/a/@/request/1", remembered(time.Hour)))(t).Header.Revision

	// nextSave returns the ID's age in the first save after the call.
	nextSave := func() (age time.Duration) {
		t.Helper()
		after := require.Must(etcd.Get(t.Context(), keys.AgesKey))(t).Header.Revision
		require.Eventually(t, time.Minute, 20*time.Millisecond, "the ages are saved", func() bool {
			resp, err := etcd.Get(t.Context(), keys.AgesKey, clientv3.WithMinModRev(after+1))
			if err != nil || len(resp.Kvs) == 0 {
				return false
			}
			for _, m := range require.Must(keys.ParseAges(resp.Kvs[0].Value, resp.Kvs[0].ModRevision))(t) {
				if m.Revision >= id {
					age = max(age, m.Age)
				}
			}
			return true
		})
		if passed := time.Since(began); age > passed {
			t.Errorf("got the age %v after %v", age, passed)
		}
		return age
	}

	var before time.Duration
	for before < 3*time.Second { // more than a new member has counted by its first save
		before = nextSave()
	}
	for i := range c.Members {
		c.Kill(i)
	}
	c.Restart()
	if after := nextSave(); after <= before {
		t.Errorf("got the age %v after a restart, want more than the %v before", after, before)
	}

	_, err := etcd.Put(t.Context(), keys.AgesKey, string(keys.EncodeAges([]keys.AgeMark{{Revision: id, Age: time.Hour}})))
	if err == nil || !strings.Contains(err.Error(), "reserved") {
		t.Errorf("a client's put of the ages: got %v, want it refused", err)
	}

	require.Must(etcd.Delete(t.Context(), "fencelock/fence/a/@/request/1"))(t)
	require.Eventually(t, time.Minute, 20*time.Millisecond, "a store without IDs has no ages", func() bool {
		return len(storedKeys(t, etcd)) == 0
	})
}
