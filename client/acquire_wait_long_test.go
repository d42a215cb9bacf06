//go:build long

package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

// Connections are reset all the time while a lock changes hands. No waiter is forgotten,
// and there are never two holders.
func TestHandOversSurviveResets(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	const workers, resets = 6, 60
	var clients []*client.Client
	var proxies []*netfault.Proxy
	for range 3 {
		proxy := netfault.New(t, cluster.Endpoint(0))
		proxies = append(proxies, proxy)
		clients = append(clients, hedging(newClientWith(t, client.Config{Endpoints: []string{proxy.Addr()}, TTL: time.Minute})))
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var s section
	counts := make(chan int64, workers)
	for i := range workers {
		go func() {
			n := int64(0)
			for ctx.Err() == nil {
				n += passOnce(t, clients[i%3], &s)
			}
			counts <- n
		}()
	}

	ticker := time.NewTicker(60 * time.Millisecond)
	defer ticker.Stop()
	// A busy machine needs more resets for enough handoffs.
	for i := 0; i < resets || (s.passed.Load() < resets/2 && i < 10*resets); i++ {
		<-ticker.C
		proxies[i%3].Reset()
	}

	stop()
	want := int64(0)
	for range workers {
		want += locktest.Await(t, counts, "a worker's last lock")
	}
	got := s.passed.Load()
	t.Logf("%d handoffs amid at least %d resets", got, resets)
	if got != want || got < resets/2 {
		t.Errorf("the lock was held %d times, want %d, and at least %d", got, want, resets/2)
	}
	awaitQueue(t, cluster.Client(t), "orders", 0)
}

// passOnce passes through the section under the lock. It returns 1, or 0 if it did not get the lock.
func passOnce(t *testing.T, c *client.Client, s *section) int64 {
	l, err := c.Lock(context.Background(), "orders")
	if err != nil {
		t.Errorf("lock: %v", err)
		return 0
	}
	s.pass(t)
	if err := l.Unlock(context.Background()); err != nil && !errors.Is(err, client.ErrUncertain) {
		t.Errorf("unlock: %v", err)
	}
	return 1
}
