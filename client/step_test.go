package client_test

import (
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// A lock and an unlock are steps on the stream, so that is what the faults of the other tests meet.
func TestLockAndUnlockAreSteps(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, limit)
	var steps atomic.Int64
	disconnect := func(r grpcfault.Request) error {
		if grpcfault.StreamedStep(r.Ctx) {
			steps.Add(1)
		}
		return grpcfault.Disconnect(r)
	}

	// On a busy machine, a slow answer may retire the stream at any time.
	eventually(t, limit, "a lock and its unlock are steps on the stream", func() bool {
		steps.Store(0)
		f.awaitStream(t)
		f.faults.Set(1, claimPut("a"), disconnect)
		l := hold(t, f, "a")
		f.onlyClaim(t, l)
		f.awaitStream(t)
		f.faults.Set(1, claimDelete("a"), disconnect)
		unlock(t, l)
		awaitQueue(t, f.etcd, "a", 0)
		return steps.Load() == 2
	})
}
