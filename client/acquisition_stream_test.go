package client_test

import (
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Lock and Unlock are sent as short transactions on the stream. This shows that the other tests inject their faults into that path.
func TestLockAndUnlockAreShortTxns(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	var shorts atomic.Int64
	disconnect := func(r grpcfault.Request) error {
		if grpcfault.StreamedShort(r.Ctx) {
			shorts.Add(1)
		}
		return grpcfault.Disconnect(r)
	}

	// On a busy machine, a slow answer may retire the stream at any time.
	eventually(t, "a lock and its unlock are short transactions on the stream", func() bool {
		shorts.Store(0)
		f.awaitStream(t)
		f.faults.Set(1, claimPut("a"), disconnect)
		l := mustLock(t, f, "a")
		f.awaitOnlyClaim(t, l)

		f.awaitStream(t)
		f.faults.Set(1, claimDelete("a"), disconnect)
		mustUnlock(t, l)
		awaitQueue(t, f.etcd, "a", 0)
		return shorts.Load() == 2
	})
}
