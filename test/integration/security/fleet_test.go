//go:build long

package security

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/require"
)

// countRequests counts the calls and streams that have reached the members of this process, by method.
func countRequests(t *testing.T) map[string]int {
	t.Helper()
	families, err := prometheus.DefaultGatherer.Gather()
	must(t, "gather metrics", err)

	counts := map[string]int{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				n := int(m.GetCounter().GetValue())
				if n > 0 && f.GetName() == "grpc_server_started_total" && l.GetName() == "grpc_method" {
					counts[l.GetValue()] += n
				}
			}
		}
	}
	return counts
}

// awaitRenewals waits until renewals have moved the deadline of each lock forward by d.
func awaitRenewals(t *testing.T, locks []*client.Lock, d time.Duration) {
	t.Helper()
	var until []time.Time
	for _, l := range locks {
		until = append(until, l.Deadline().Add(d))
	}

	for i, l := range locks {
		require.Eventually(t, testTimeout, 10*time.Millisecond, "the lock is renewed", func() bool {
			must(t, "the lock", l.Err())
			return l.Deadline().After(until[i])
		})
	}
}

// Idle holders and waiters keep their claims with a few requests each, and none of them looks for the new leader.
func TestIdleClientsAfterTheLeaderDies(t *testing.T) {
	const pairs, ttl = 5, 9 * time.Second
	c := startWithLogins(t, 3, time.Minute)
	idleClient := func() *client.Client {
		cfg := asClerk()
		cfg.TTL = ttl
		idle := newClient(t, c, cfg)
		core.Of(idle).Conn.SetHedging(false) // a busy machine would add duplicates
		return idle
	}
	operator := idleClient()

	ctx, cancel := context.WithCancel(t.Context())
	var waiters sync.WaitGroup
	defer waiters.Wait()
	defer cancel()

	var locks []*client.Lock
	granted := make(chan error, pairs)
	for i := range pairs {
		name := fmt.Sprint("orders/", i)
		waiter := idleClient()
		l, err := idleClient().Lock(stepContext(t), name)
		must(t, "lock", err)
		locks = append(locks, l)
		waiters.Go(func() { granted <- errOf(waiter.Lock(ctx, name)) })
		awaitWaiter(t, operator, name)
	}
	awaitRenewals(t, locks, time.Second) // by then, the clients have found the leader and watch their claims

	leader := c.Leader(t.Context())
	before := countRequests(t)
	c.Kill(leader)
	awaitRenewals(t, locks, ttl/2)

	sent := countRequests(t)
	total := 0
	for method := range sent {
		sent[method] -= before[method]
		total += sent[method]
	}
	t.Logf("%d clients sent %v", 2*pairs, sent)
	if total == 0 || total > 5*2*pairs || sent["Status"] > 0 {
		t.Errorf("%d clients sent %v, want at most 5 requests each, and no Status", 2*pairs, sent)
	}

	for _, l := range locks {
		must(t, "break", operator.Break(stepContext(t), client.Claim{Lock: l.Name(), Token: l.Token()}, ""))
		select {
		case <-l.Done():
		case <-stepContext(t).Done():
			t.Fatal("the holder has not noticed the break")
		}
		must(t, "wait", <-granted)
	}
}
