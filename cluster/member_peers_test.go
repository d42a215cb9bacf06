package cluster_test

import (
	"context"
	"sync"
	"testing"
)

// Clients duplicate their renewals at a follower while the leader is late, and cancel the duplicates.
func TestForwardedRenewalsShareAConnection(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	follower := c.MemberClient(t, c.followers[0])
	c.proxy.holdRenewals.Store(true)

	const rounds, holders = 3, 20
	for round := range int64(rounds) {
		ctx, cancel := context.WithCancel(t.Context())
		var renewing sync.WaitGroup
		for range holders {
			renewing.Go(func() { _, _ = follower.KeepAliveOnce(ctx, 1) })
		}
		eventually(t, "all renewals are at the leader", func() bool { return c.proxy.renewals.Load() >= (round+1)*holders })
		cancel()
		renewing.Wait()
	}

	c.proxy.mu.Lock()
	defer c.proxy.mu.Unlock()
	if got := c.proxy.renewedOn; len(got) != 1 {
		t.Errorf("got these renewals for each connection: %v; want one connection", got)
	}
}
