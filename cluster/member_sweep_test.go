package cluster_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// storedKeys returns all keys of the store, sorted, except the one for administrative actions.
func storedKeys(t *testing.T, etcd *clientv3.Client) (all []string) {
	t.Helper()
	resp, err := etcd.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	require.NoError(t, err)
	for _, kv := range resp.Kvs {
		if string(kv.Key) != keys.AuditKey {
			all = append(all, string(kv.Key))
		}
	}
	return all
}

// putAll puts keys at one revision.
func putAll(t *testing.T, etcd *clientv3.Client, values map[string]string) {
	t.Helper()
	var puts []clientv3.Op
	for key, value := range values {
		puts = append(puts, clientv3.OpPut(key, value))
	}
	_, err := etcd.Txn(t.Context()).Then(puts...).Commit()
	require.NoError(t, err)
}

// sweepTimeout is how long a test waits for the sweep, which pauses for twenty times as long as its last
// scan took. On a busy machine with -race, a scan takes seconds.
const sweepTimeout = 5 * time.Minute

var oldFence = string(keys.FenceValueOf(1))

// The leader removes the keys that unused locks have left behind, in any namespace, and nothing else.
// This also works with authentication on.
func TestSweep(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.Retention = time.Second
	}})
	etcd := c.Client(t)
	kept := map[string]string{
		"fencelock/fence/held": oldFence, "fencelock/fence/held/@/writer": "0/x", "fencelock/lock/held/@/1-0": "{}",
		"fencelock/fence/unwritten/@/refused": "1", "fencelock/lock/unwritten/@/1-0": "{}",
		"fencelock/fence/data": oldFence, "fencelock/fence/data/@/refused": "1", "fencelock/kv/data/@/k": "",
		"fencelock/semaphore/busy/@limit": "2", "fencelock/semaphore/busy/@/1-0": "{}",

		// These would be garbage in another namespace.
		"fencelock/fence/a/fence/b": oldFence, "fencelock/kv/a/fence/b/@/writer": "",
		"app/fence/fence/c": oldFence, "app/fence/lock/c/@/1-0": "{}",

		// fencelock has not written these.
		"garden/fence/north": "oak", "garden/fence/south": string(keys.FenceValueOf(1 << 60)), "garden/fence/west/@/gate": "",
		"railway/semaphore/7/limit": "80", "railway/semaphore/8/@limit": "slow",
	}
	putAll(t, etcd, kept)

	for _, namespace := range []string{"", "team/lock/"} {
		locks, err := client.New(client.Config{Endpoints: c.Endpoints(), Namespace: namespace})
		require.NoError(t, err)
		lock, err := locks.Lock(t.Context(), "data/1")
		require.NoError(t, err)
		service, err := locks.KV(lock.Sequencer())
		require.NoError(t, err)
		_, err = service.Delete(t.Context(), "k")
		require.NoError(t, err)

		forger, err := locks.KV(fencing.Sequencer{Lock: "never", Token: 1})
		require.NoError(t, err)
		if _, err := forger.Put(t.Context(), "k", nil); err == nil {
			t.Error("a write with a token that was never issued: got no error")
		}

		_, err = locks.Semaphore("once", 2).Acquire(t.Context(), client.Options{})
		require.NoError(t, err)
		require.NoError(t, locks.Close())
	}

	_, err := etcd.UserAdd(t.Context(), "root", "root")
	require.NoError(t, err)
	_, err = etcd.UserGrantRole(t.Context(), "root", "root")
	require.NoError(t, err)
	_, err = etcd.AuthEnable(t.Context())
	require.NoError(t, err)
	root, err := client.New(client.Config{Endpoints: c.Endpoints(), Username: "root", Password: "root"})
	require.NoError(t, err)
	defer root.Close()

	var got []string
	want := slices.Sorted(maps.Keys(kept))
	defer func() {
		if !slices.Equal(got, want) {
			t.Errorf("got keys\n%q, want\n%q", got, want)
		}
	}()
	require.Eventually(t, sweepTimeout, 100*time.Millisecond, "the garbage is gone", func() bool {
		got = storedKeys(t, root.Etcd())
		return !slices.ContainsFunc(got, func(key string) bool { return !slices.Contains(want, key) })
	})
}

// A removal that is committed late checks its conditions again.
func TestLateRemoval(t *testing.T) {
	t.Parallel()
	m := startMember(t, singleConfig(t))
	etcd := newEtcd(t, m)
	for i, c := range []struct {
		garbage, meanwhile string
		removed            bool
	}{
		{"fence/a", "lock/a/b/@/1-0", true},
		{"fence/a", "lock/a/@/1-0", false},
		{"fence/a", "kv/a/@/k", false},
		{"fence/a", "fence/a", false},
		{"fence/a/@/writer", "fence/a", false},
		{"fence/a/@/writer", "lock/a/@/1-0", false},
		{"semaphore/a/@limit", "semaphore/a/@/1-0", false},
		{"semaphore/a/@limit", "semaphore/a/@limit", false},
		{"fence/a/@/request/1", "lock/a/@/1-0", true},
		{"fence/a/@/request/1", "fence/a/@/request/1", false},
	} {
		namespace := fmt.Sprint(i, "/")
		value := oldFence
		if strings.HasSuffix(c.garbage, "/@limit") {
			value = "2"
		} else if strings.Contains(c.garbage, "/request/") {
			value = remembered(time.Hour)
		}
		put(t, etcd, namespace+c.garbage, value)
		commit, err := m.PrepareRemoval(t.Context(), namespace+c.garbage)
		require.NoError(t, err)

		put(t, etcd, namespace+c.meanwhile, oldFence)
		require.NoError(t, commit())
		if removed := !slices.Contains(storedKeys(t, etcd), namespace+c.garbage); removed != c.removed {
			t.Errorf("%s after a put of %s: removed: %t, want %t", c.garbage, c.meanwhile, removed, c.removed)
		}
	}
}

// Recent garbage is kept, but only up to a bound.
func TestSweepBoundsRecentGarbage(t *testing.T) {
	t.Parallel()
	etcd := newEtcd(t, startMember(t, singleConfig(t)))
	var hundreds []clientv3.Op
	for i := range 25 {
		var puts []clientv3.Op
		for j := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("fencelock/fence/orders/", i, "-", j), oldFence))
		}
		hundreds = append(hundreds, clientv3.OpTxn(nil, puts, nil))
	}

	_, err := etcd.Txn(t.Context()).Then(hundreds...).Commit() // at one revision: all are recent at the next pass, however late
	require.NoError(t, err)
	require.Eventually(t, sweepTimeout, 100*time.Millisecond, "1000 fences are left", func() bool {
		return len(storedKeys(t, etcd)) == 1000
	})
}

// A key that could belong to any of 40 namespaces takes a large transaction to remove. The sweep still removes
// many such keys, and a key that cannot be removed does not keep it from removing other garbage.
func TestSweepOfLargeRemovals(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ maxRequestBytes, large, left int }{
		"too large together": {large: 100},
		"too large alone":    {maxRequestBytes: 16 << 10, large: 3, left: 3},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := singleConfig(t)
			cfg.Retention, cfg.MaxRequestBytes = time.Second, c.maxRequestBytes
			etcd := newEtcd(t, startMember(t, cfg))
			fences := map[string]string{"fencelock/fence/a": oldFence, "fencelock/fence/c": oldFence}
			for i := range c.large {
				fences[fmt.Sprint("fencelock/fence/b/", strings.Repeat("fence/", 40), i)] = oldFence
			}

			putAll(t, etcd, fences)
			require.Eventually(t, sweepTimeout, 100*time.Millisecond, "the garbage is gone", func() bool {
				return len(storedKeys(t, etcd)) == c.left
			})
		})
	}
}

func TestFencesMetricCountsOnlyFences(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	putAll(t, c.Client(t), map[string]string{
		"fencelock/kv/a/@/k": "", "fencelock/fence/a": oldFence, "fencelock/fence/a/@/writer": "0/x", "fencelock/fence/a/@/refused": "1",
		"fencelock/kv/a/b/@/k": "", "fencelock/fence/a/b": oldFence,
	})
	awaitMetric(t, c.Members[0], "fencelock_fences", 2)
}

// A pass that leaves no garbage says nothing about later writes.
func TestSweepGoesOnAfterACleanPass(t *testing.T) {
	t.Parallel()
	cfg := singleConfig(t)
	cfg.Retention = time.Second
	etcd := newEtcd(t, startMember(t, cfg))

	for _, name := range []string{"first", "second"} {
		put(t, etcd, "fencelock/fence/"+name, oldFence)
		require.Eventually(t, time.Minute, 100*time.Millisecond, "the "+name+" fence is gone", func() bool {
			return len(storedKeys(t, etcd)) == 0
		})
	}
}
