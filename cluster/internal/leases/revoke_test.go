package leases

import (
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/server/v3/lease"
)

func TestLargeLeasesAreRevokedInSmallBatches(t *testing.T) {
	for _, c := range []struct{ keysEach, want int }{{2, minBatch}, {batchKeys / 2, 2}, {2 * batchKeys, 1}} {
		l := lease.NewLease(1, 60)
		for i := range c.keysEach {
			l.SetLeaseItem(lease.LeaseItem{Key: fmt.Sprint(i)})
		}
		if got := len(upToBatchKeys(slices.Repeat([]*lease.Lease{l}, minBatch))); got != c.want {
			t.Errorf("with %d keys each: got a batch of %d leases, want %d", c.keysEach, got, c.want)
		}
	}
}
