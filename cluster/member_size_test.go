package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A few large entries are enough to cut the log, on the leader and on a follower, even if they write nothing.
// A member that has missed them catches up.
func TestLogIsBoundedInBytes(t *testing.T) {
	usual := wal.SegmentSizeBytes
	wal.SegmentSizeBytes = 8 << 20 // so the test is not parallel
	t.Cleanup(func() { wal.SegmentSizeBytes = usual })
	c := clustertest.Start(t, 3)
	c.Stop(2)

	const written, limit = 90, 48 // in MiB; there are too few entries for etcd's own limits
	etcd := c.MemberClient(t, 0)
	never := clientv3.Compare(clientv3.Version("absent"), ">", 0)
	large := clientv3.OpPut("k", strings.Repeat("x", 1<<20))
	for range written {
		_, err := etcd.Txn(t.Context()).If(never).Then(large).Commit()
		require.NoError(t, err)
	}

	for i, m := range c.Members[:2] {
		require.Eventually(t, 20*time.Second, 250*time.Millisecond, fmt.Sprintf("the log of member %d is cut", i), func() bool {
			_, err := etcd.Get(t.Context(), "k") // etcd takes a snapshot only when it has something to do
			require.NoError(t, err)
			files, err := filepath.Glob(filepath.Join(c.Config(i).DataDir, "member", "wal", "*.wal"))
			require.NoError(t, err)
			return m.LogBytes() < limit<<20 && len(files) > 0 && len(files) <= 6
		})
	}

	put(t, etcd, "last", "v")
	c.Restart(2)
	if got, err := c.MemberClient(t, 2).Get(t.Context(), "last"); err != nil || got.Count != 1 {
		t.Errorf("from the member that was away: got %v, %v, want the last key", got, err)
	}

	c.Stop(1)
	c.Restart(1)
	if got := c.Members[1].LogBytes(); got >= limit<<20 {
		t.Errorf("after a restart: got %d MiB of log in memory, want less than %d", got>>20, limit)
	}
}

// Claims that add up to twice the quota pass through the store, long before any is old enough to be compacted.
func TestLocksDoNotFillTheStore(t *testing.T) {
	t.Parallel()
	const quota, claimBytes = 8 << 20, 16 << 10
	c := startMonitored(t, 1, func(cfg *cluster.Config) { cfg.Quota = quota })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	connect := func() *client.Client {
		locks, err := client.New(client.Config{Endpoints: c.Endpoints(), TTL: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { _ = locks.Close() })
		return locks
	}
	locks, waiter, etcd := connect(), connect(), c.Client(t)

	held, err := locks.Lock(ctx, "held")
	require.NoError(t, err)
	waited := make(chan error, 1)
	go func() {
		next, err := waiter.Lock(ctx, "held")
		if err == nil {
			err = next.Unlock(ctx)
		}
		waited <- err
	}()
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the waiter is in the queue", func() bool {
		queue, err := etcd.Get(ctx, "fencelock/lock/held/@/", clientv3.WithPrefix())
		return err == nil && queue.Count == 2
	})

	// The claims are larger than a client's, to save time. They never get more than an eighth of the quota ahead of
	// the member's last measurement, however late that is. The default quota ensures the same for any real rate.
	refusals, measured := 0, c.Members[0].Commit()
	ticker := time.NewTicker(3 * time.Millisecond)
	defer ticker.Stop()
	const key = "other/lock/a/@/1-0"
	claim := clientv3.OpPut(key, strings.Repeat("x", claimBytes))
	for written := 0; written < 2*quota; <-ticker.C {
		_, err := etcd.Txn(conn.NewWork.Label(ctx)).Then(claim).Commit()
		if errors.Is(err, rpctypes.ErrTooManyRequests) {
			refusals++
			continue
		}
		require.NoError(t, err)

		_, err = etcd.Delete(ctx, key)
		require.NoError(t, err)
		written += claimBytes
		if written%(quota/16) == 0 {
			require.Eventually(t, time.Minute, time.Millisecond, "the previous sixteenth of the quota is measured", measured)
			measured = c.Members[0].Commit()
		}
	}
	t.Logf("%d claims were refused", refusals) // none, if the machine is so slow that compaction keeps up

	require.NoError(t, held.Unlock(ctx))
	require.NoError(t, <-waited)

	h, err := history.Read(ctx, locks, history.Query{})
	require.NoError(t, err)
	if len(h.Events) < 3 {
		t.Fatalf("got the events %v, want two grants and a release between them", h.Events)
	}
	for _, gap := range h.Gaps {
		if !gap.From.IsZero() && gap.From.Before(h.Events[2].Time) {
			t.Errorf("got the gap %v in the history, want none", gap)
		}
	}
}

// The schedule goes on after a defragmentation, and the next one finds the lock free.
func TestDefragIsRepeated(t *testing.T) {
	t.Parallel()
	core, seen := observer.New(zap.InfoLevel)
	cfg := singleConfig(t)
	cfg.Logger = zap.New(core)
	cfg.Defrag = cluster.Defrag{Every: time.Second, Share: 0.1, Least: 512 << 10}
	etcd := newEtcd(t, startMember(t, cfg))

	for done, what := range []string{"the member has defragmented", "the member has defragmented again"} {
		put(t, etcd, "k", strings.Repeat("x", 1<<20))
		put(t, etcd, "k", "")
		compactAll(t, etcd)

		require.Eventually(t, time.Minute, 100*time.Millisecond, what, func() bool {
			put(t, etcd, "k", "") // etcd frees pages a few commits late.
			return seen.FilterMessage("defragmented").Len() > done
		})
	}
}
