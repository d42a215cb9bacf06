package admission

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Nothing is applied here, so the lease stays empty, as it does while requests race.
func TestPutsInFlightCount(t *testing.T) {
	for name, user := range map[string]struct {
		root bool
		puts int
	}{"the checks of a user": {false, 500}, "the keys of root": {true, 16_000}} {
		c := &controller{Config: Config{LeaseKeys: func(int64) int { return 0 }, LeaseOf: func([]byte) int64 { return 0 }}}
		c.leased.byLease = map[int64]leaseLoad{}
		counts := map[int64]int{1: user.puts}
		reserve := func(when string, want error) []func() {
			t.Helper()
			abandoned, err := c.tryReserve(slices.Repeat([]*pb.PutRequest{{Lease: 1}}, user.puts), counts, user.root)
			if !errors.Is(err, want) {
				t.Fatalf("%s, %s: got %v, want %v", name, when, err, want)
			}
			return abandoned
		}

		reserve("at first", nil)
		reserve("while another request runs", ErrNotAdmitted)

		c.leased.finish(counts, rpctypes.ErrGRPCLeaseNotFound)
		reserve("after that was refused", nil)

		c.leased.finish(counts, rpctypes.ErrGRPCCanceled)
		for _, release := range reserve("after that was canceled", ErrNotAdmitted) {
			release()
		}
		reserve("after that is known to be over", nil)
	}
}

// The timer of an abandoned request releases its puts, unless that has happened already.
func TestAbandonedPutsAreReleasedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &controller{Config: Config{LeaseKeys: func(int64) int { return 0 }}}
		c.leased.byLease = map[int64]leaseLoad{}
		counts := map[int64]int{1: 500}
		reserve := func(when string, want error) []func() {
			t.Helper()
			abandoned, err := c.tryReserve(slices.Repeat([]*pb.PutRequest{{Lease: 1}}, counts[1]), counts, false)
			if !errors.Is(err, want) {
				t.Fatalf("%s: got %v, want %v", when, err, want)
			}
			return abandoned
		}

		reserve("at first", nil)
		for range 2 {
			c.leased.finish(counts, rpctypes.ErrGRPCCanceled)
			time.Sleep(abandonedFor + time.Second)
			reserve("long after a request was canceled", nil)
		}

		c.leased.finish(counts, rpctypes.ErrGRPCCanceled)
		for _, release := range reserve("just after a request was canceled", ErrNotAdmitted) {
			release()
		}
		reserve("after that is known to be over", nil)
		time.Sleep(abandonedFor + time.Second)
		reserve("beside a request that has outlasted the timer of its predecessor", ErrNotAdmitted)

		c.leased.finish(counts, nil)
		if got := len(c.leased.byLease); got != 0 {
			t.Errorf("got %d leases with puts in flight, want none", got)
		}
	})
}
