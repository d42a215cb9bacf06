//go:build long

package client_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/client"
)

// If tries for a shared lock race with each other, all of them succeed, in whatever order
// their claims arrive. Those that race with a writer leave nothing behind.
func TestAcquireSharedWithTryRaces(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b"), newClient(t, cluster, "c")}

	var racing sync.WaitGroup
	for i := range 24 {
		racing.Go(func() {
			l, err := clients[i%3].AcquireShared(context.Background(), "orders", client.Options{Try: true})
			if err != nil {
				t.Errorf("racer %d: %v", i, err)
				return
			}
			mustUnlock(t, l)
		})
	}
	racing.Wait()

	var readers, writers, refused atomic.Int64
	write := func(c *client.Client) error {
		l, err := c.TryLock(context.Background(), "orders")
		if err != nil {
			return err
		}
		if w, r := writers.Add(1), readers.Load(); w != 1 || r != 0 {
			t.Errorf("%d writers beside %d readers", w, r)
		}
		revision(t, etcd) // takes a moment, so that an overlap is seen
		writers.Add(-1)
		return l.Unlock(context.Background())
	}

	read := func(c *client.Client) error {
		l, err := c.AcquireShared(context.Background(), "orders", client.Options{Try: true})
		if err != nil {
			return err
		}
		readers.Add(1)
		if w := writers.Load(); w != 0 {
			t.Errorf("a reader beside %d writers", w)
		}
		revision(t, etcd)
		readers.Add(-1)
		return l.Unlock(context.Background())
	}

	for i, try := range slices.Repeat([]func(*client.Client) error{write, read, read, read}, 6) {
		racing.Go(func() {
			for range 20 {
				if err := try(clients[i%3]); err != nil {
					wantError(t, "a try", err, client.ErrLocked)
					refused.Add(1)
				}
			}
		})
	}
	racing.Wait()

	if got := refused.Load(); got == 480 {
		t.Errorf("%d tries were refused, want some to succeed", got)
	}
	awaitQueue(t, etcd, "orders", 0)
}

// Readers and writers of several clients come at random. A writer is always alone, and
// readers do share the lock.
func TestReadersAndWritersAtRandom(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)
	clients := []*client.Client{newClient(t, cluster, "a"), newClient(t, cluster, "b"), newClient(t, cluster, "c")}

	var readers, writers, most atomic.Int64
	var working sync.WaitGroup
	for i := range 12 {
		working.Go(func() {
			for range 15 {
				if i%4 == 0 {
					l := mustLock(t, clients[i%3], "orders")
					if w, r := writers.Add(1), readers.Load(); w != 1 || r != 0 {
						t.Errorf("%d writers beside %d readers", w, r)
					}
					writers.Add(-1)
					mustUnlock(t, l)
					continue
				}

				l := mustShare(t, clients[i%3], "orders")
				n := readers.Add(1)
				for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
				}
				if w := writers.Load(); w != 0 {
					t.Errorf("a reader beside %d writers", w)
				}
				readers.Add(-1)
				mustUnlock(t, l)
			}
		})
	}
	working.Wait()

	t.Logf("%d readers held at once", most.Load())
	awaitQueue(t, etcd, "orders", 0)
}
