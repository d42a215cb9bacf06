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
	unlock(t, hold(t, f, "first")) // it puts the seal
	var steps atomic.Int64
	breakAtStep := func(r grpcfault.Request) error {
		if grpcfault.StreamedStep(r.Ctx) {
			steps.Add(1)
		}
		return grpcfault.Disconnect(r)
	}

	f.awaitStream(t)
	f.faults.Set(1, claimPut("a"), breakAtStep)
	l := hold(t, f, "a")
	f.onlyClaim(t, l)
	f.awaitStream(t)
	f.faults.Set(1, claimDelete("a"), breakAtStep)
	unlock(t, l)
	awaitQueue(t, f.etcd, "a", 0)
	if got := steps.Load(); got != 2 {
		t.Errorf("got %d steps on the stream, want 2", got)
	}
}
