package client_test

import (
	"errors"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Whatever happens to the limit, those who were granted a permit hold it, and those who were not still wait.
func TestPermitsOutlastALowerLimit(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c, etcd, ctx := member(t, cluster, "owner"), cluster.Client(t), bounded(t)
	acquire := func(key string) error {
		req := remote.Request{Name: "s", Mode: keys.Permit, Limit: 3, TTL: time.Minute, Wait: 100 * time.Millisecond}
		req.Session.ID = remote.HoldPrefix + key
		_, err := remote.Acquire(ctx, core.Of(c), req)
		return err
	}
	var ids []remote.ID
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		if err := acquire(key); !errors.Is(err, client.ErrLocked) { // a waiter keeps its place
			require.NoError(t, err)
		}
	}
	info, err := c.InspectSemaphore(ctx, "s")
	require.NoError(t, err)
	for _, claim := range append(info.Holders, info.Waiters...) {
		ids = append(ids, remote.ID{Sequencer: fencing.Sequencer{Lock: "s", Token: claim.Token}, Mode: keys.Permit})
	}

	wantHolders := func(when string, n int) {
		t.Helper()
		for i, id := range ids {
			var want error
			if i >= n {
				want = client.ErrNotHeld
			}
			if err := remote.Check(ctx, core.Of(c), id); !errors.Is(err, want) {
				t.Errorf("%s: check claim %d: got %v, want %v", when, i, err, want)
			}
			if _, err := remote.Renew(ctx, core.Of(c), id, 0); !errors.Is(err, want) {
				t.Errorf("%s: renew claim %d: got %v, want %v", when, i, err, want)
			}
		}
		inspected, err := c.InspectSemaphore(ctx, "s")
		require.NoError(t, err)
		var listed []client.SemaphoreInfo
		for info, err := range c.ListSemaphores(ctx, "") {
			require.NoError(t, err)
			listed = append(listed, info)
		}
		if len(inspected.Holders) != n || len(listed[0].Holders) != n {
			t.Errorf("%s: got %d holders, and %d in the list; want %d", when, len(inspected.Holders), len(listed[0].Holders), n)
		}
	}
	compact := func() {
		_, err := etcd.Put(ctx, "other", "")
		require.NoError(t, err)
		_, err = etcd.Compact(ctx, revision(t, etcd))
		require.NoError(t, err)
	}
	setLimitHalfway := func(limit string) {
		const key = "fencelock/semaphore/s/limit"
		_, err := etcd.Txn(ctx).Then(clientv3.OpPut(key, limit), clientv3.OpPut(key+"/@set", "")).Commit()
		require.NoError(t, err)
	}

	setLimitHalfway("2")
	wantHolders("before the holders are recorded", 3)
	require.NoError(t, c.SetSemaphoreLimit(ctx, "s", 1))
	compact()
	wantHolders("after two changes and a compaction", 3)

	require.NoError(t, remote.Release(ctx, core.Of(c), ids[0]))
	ids = ids[1:]
	wantHolders("after a release", 2)

	require.NoError(t, c.SetSemaphoreLimit(ctx, "s", 3))
	require.NoError(t, c.SetSemaphoreLimit(ctx, "s", 1))
	wantHolders("after the limit was raised and lowered", 3)
	require.NoError(t, acquire("d")) // its turn came while it was away
	mustBe(t, "the last waiter", acquire("e"), client.ErrLocked)

	setLimitHalfway("1")
	compact()
	wantHolders("if the holders can no longer be found out", 1)
}
