//go:build long

package client_test

import (
	"sync"
	"testing"
)

// Goroutines of several clients write in three ways: with Update, under a lock, and with a holder's sequencer. No write is lost.
func TestUpdatesAmidEverything(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	etcd := cluster.Client(t)

	const clients, rounds = 3, 40
	writers := []string{"an update", "an update", "a holder", "a service"}
	var working sync.WaitGroup
	for range clients {
		c := newClient(t, cluster, "a")
		for _, writer := range writers {
			working.Go(func() {
				for range rounds {
					if err := addOne(c, writer); err != nil {
						t.Errorf("%s: %v", writer, err)
					}
				}
			})
		}
	}
	working.Wait()

	if got, want := readCount(t, etcd, "orders"), clients*len(writers)*rounds; got != want {
		t.Errorf("counted %d, want %d", got, want)
	}
	awaitQueue(t, etcd, "orders", 0)
}
