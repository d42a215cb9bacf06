package cluster_test

import (
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/test/require"
)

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
