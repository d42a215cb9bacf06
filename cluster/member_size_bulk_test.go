//go:build long && (!race || release)

package cluster_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/fencelock/fencelock/cluster/clustertest"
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
