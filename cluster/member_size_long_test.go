//go:build long

package cluster_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/require"
)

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
		_, err := etcd.Txn(conn.Sheddable.Label(ctx)).Then(claim).Commit()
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
